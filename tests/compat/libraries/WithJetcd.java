// Prints what jetcd observes at the endpoint in the argument. It uses the server's locks and elections.
import static java.nio.charset.StandardCharsets.UTF_8;

import io.etcd.jetcd.*;
import io.etcd.jetcd.op.*;
import io.etcd.jetcd.options.*;
import io.etcd.jetcd.watch.WatchEvent;
import java.util.Arrays;
import java.util.concurrent.*;

public class WithJetcd {
    static final ByteSequence JOB = text("job"), DOOR = text("door"), CHAIR = text("chair");

    static ByteSequence text(String value) {
        return ByteSequence.from(value, UTF_8);
    }

    static void print(String label, Object... values) {
        System.out.println(label + " " + Arrays.toString(values));
    }

    static void useKeys(Client client) throws Exception {
        KV keys = client.getKVClient();
        print("members", client.getClusterClient().listMember().get().getMembers().size());
        Cmp isAbsent = new Cmp(JOB, Cmp.Op.EQUAL, CmpTarget.version(0));
        for (String worker : new String[] {"ann", "bob"}) {
            Op claim = Op.put(JOB, text(worker), PutOption.DEFAULT);
            print("txn", keys.txn().If(isAbsent).Then(claim).commit().get().isSucceeded());
        }
        print("get", keys.get(JOB).get().getKvs().get(0).getValue());
        print("delete", keys.delete(JOB).get().getDeleted());

        var events = new LinkedBlockingQueue<WatchEvent>();
        WatchOption history = WatchOption.builder().withRevision(1).withPrevKV(true).build();
        try (var watcher = client.getWatchClient().watch(JOB, history, each -> events.addAll(each.getEvents()))) {
            for (WatchEvent event : new WatchEvent[] {events.take(), events.take()}) {
                print("watch", event.getEventType(), event.getKeyValue().getModRevision(), event.getPrevKV().getValue());
            }
        }
    }

    /** Waits until a second contender has queued under the name. */
    static void awaitRival(Client client, ByteSequence name) throws Exception {
        GetOption prefix = GetOption.builder().isPrefix(true).build();
        while (client.getKVClient().get(name, prefix).get().getCount() < 2) {
            Thread.sleep(20);
        }
    }

    static void useLeases(Client client) throws Exception {
        Lease leases = client.getLeaseClient();
        long ann = leases.grant(600).get().getID(), bob = leases.grant(600).get().getID();
        print("lease", leases.keepAliveOnce(ann).get().getTTL());

        Lock locks = client.getLockClient();
        ByteSequence held = locks.lock(DOOR, ann).get().getKey();
        var rival = locks.lock(DOOR, bob);
        awaitRival(client, DOOR);
        print("lock", rival.isDone(), client.getKVClient().get(held).get().getKvs().get(0).getLease() == ann);
        locks.unlock(held).get();
        print("unlock", rival.get().getKey().equals(text("door/" + Long.toHexString(bob))));

        Election elections = client.getElectionClient();
        elections.campaign(CHAIR, ann, text("ann")).get();
        var successor = elections.campaign(CHAIR, bob, text("bob"));
        awaitRival(client, CHAIR);
        print("leader", elections.leader(CHAIR).get().getKv().getValue(), successor.isDone());
        leases.revoke(ann).get();
        elections.proclaim(successor.get().getLeader(), text("robert")).get();
        print("election", elections.leader(CHAIR).get().getKv().getValue());
    }

    public static void main(String[] arguments) {
        try (Client client = Client.builder().endpoints("http://" + arguments[0]).build()) {
            useKeys(client);
            useLeases(client);
        } catch (Exception error) {
            error.printStackTrace();
            System.exit(1);
        }
        System.exit(0); // the library's threads would keep the process alive
    }
}
