"""Results and errors can be sent to another process."""

import pickle

from kvraft_client import LeaseState, Outcome
from tests.support.client.sample_values import public_classes, sample


def test_public_classes_survive_a_pickle():
    for value in (*map(sample, public_classes()), *Outcome, *LeaseState):
        assert repr(pickle.loads(pickle.dumps(value))) == repr(value)
