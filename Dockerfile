# Build stage: builds the wheel and installs it with pinned dependencies into a virtual environment. The wheel is kept,
# so that application images can install the client from it.
FROM python:3.15-slim-bookworm AS build
WORKDIR /src
COPY pyproject.toml README.md LICENSE constraints.txt ./
COPY kvraft kvraft
COPY protos protos
COPY client client
COPY console console
COPY chaos/kvraft_chaos chaos/kvraft_chaos
RUN pip wheel --no-cache-dir --no-deps --wheel-dir /wheels . \
    && python -m venv /opt/kvraft \
    && /opt/kvraft/bin/pip install --no-cache-dir --constraint constraints.txt \
        "kvraft[server,cli] @ file://$(ls /wheels/kvraft-*.whl)" \
    && cp -r /wheels /opt/kvraft/wheels
COPY docker/entrypoint.sh docker/healthcheck.sh docker/recoverable.sh docker/
# Strip the carriage returns that Git adds on Windows, because bash cannot parse them.
RUN tr -d '\r' <docker/entrypoint.sh >/opt/kvraft/entrypoint.sh \
    && tr -d '\r' <docker/recoverable.sh >/opt/kvraft/recoverable.sh \
    && tr -d '\r' <docker/healthcheck.sh >/opt/kvraft/healthcheck.sh
RUN printf '#!/bin/sh\nexec python -P -m kvraft.cli.deploy "$@"\n' >/opt/kvraft/bin/kvraft-deploy \
    && chmod +x /opt/kvraft/bin/kvraft-deploy

# Runtime stage: contains no compiler or source tree, and runs as an unprivileged user.
FROM python:3.15-slim-bookworm
# The base image has no bytecode for the standard library, so every process would compile the modules that it imports.
RUN python -m compileall -q -x '/(idlelib|site-packages|test|tkinter|turtledemo)/' \
    "$(python -c 'import sysconfig; print(sysconfig.get_path("stdlib"))')"
RUN groupadd --system --gid 10001 kvraft \
    && useradd --system --uid 10001 --gid kvraft --no-create-home --shell /usr/sbin/nologin kvraft \
    && install -d -o kvraft -g kvraft -m 0750 /var/lib/kvraft
# A new volume takes the owner of its mount point. These are the mount points of deploy/compose.
RUN mkdir /etc/kvraft && cd /etc/kvraft && install -d -o kvraft -g kvraft ca client-tls peer-tls setup backup private \
    && install -d -o kvraft -g kvraft -m 0700 /archive
COPY --from=build /opt/kvraft /opt/kvraft
ENV PATH=/opt/kvraft/bin:$PATH PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1
USER 10001:10001
VOLUME /var/lib/kvraft
EXPOSE 4379 4380 4381
STOPSIGNAL SIGTERM
# The long start period gives a node time to load a large store. The first successful check ends that period.
HEALTHCHECK --interval=5s --timeout=4s --start-period=10m CMD ["bash", "/opt/kvraft/healthcheck.sh"]
ENTRYPOINT ["bash", "/opt/kvraft/entrypoint.sh"]
