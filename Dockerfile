# Flotilla in a container; docker-compose.yml has a cluster. A single node for this machine only:
#
#   docker build -t flotilla .
#   docker run -p 127.0.0.1:8080:8080 flotilla --insecure
ARG NODE_IMAGE=node:26-bookworm-slim

# Compiles and bundles. Its dependencies stay here: install scripts are not needed, the native
# modules bring their binaries along.
FROM ${NODE_IMAGE} AS build
WORKDIR /src
COPY package.json package-lock.json ./
RUN npm ci --ignore-scripts --no-audit --no-fund
COPY . .
RUN node scripts/build.mjs

# What the program needs at run time, and no more: it loads no types, no maps of the dependencies'
# sources, and of LevelDB only the binaries for Linux.
FROM ${NODE_IMAGE} AS dependencies
WORKDIR /src
COPY package.json package-lock.json ./
RUN npm ci --omit=dev --ignore-scripts --no-audit --no-fund \
    && cd node_modules \
    && find . -type f \( -name '*.d.ts' -o -name '*.d.[cm]ts' -o -name '*.map' \) -delete \
    && rm -r classic-level/deps classic-level/prebuilds/android-* \
        classic-level/prebuilds/darwin-* classic-level/prebuilds/win32-* \
    && find . -type d -empty -delete

# The whole program, with the code that V8 compiles for a start. A container has no lasting place
# for that code.
FROM dependencies AS program
COPY LICENSE ./
COPY --from=build /src/dist dist
COPY client/cli/flotilla.mjs client/cli/
COPY scripts/precompile.mjs /tmp/
RUN node /tmp/precompile.mjs .

# The memory allocator. The base must be Debian or a descendant of it.
FROM ${NODE_IMAGE} AS allocator
RUN apt-get update && apt-get install --yes --no-install-recommends libjemalloc2

FROM ${NODE_IMAGE}
COPY --from=allocator /usr/lib/*/libjemalloc.so.2 /usr/local/lib/
ARG COMMIT=unknown
# A container is reached through all its addresses, so the node asks for --insecure at its start.
# It serves other nodes only when FLOTILLA_PEER_HOST says so. A node alone needs no cluster secret.
# The allocator jemalloc returns the memory of a burst of requests; glibc's keeps most of it.
ENV NODE_ENV=production \
    LD_PRELOAD=/usr/local/lib/libjemalloc.so.2 \
    MALLOC_CONF=background_thread:true,dirty_decay_ms:5000,muzzy_decay_ms:0,narenas:2 \
    GIT_COMMIT=${COMMIT} \
    FLOTILLA_DATA=/var/lib/flotilla \
    FLOTILLA_HTTP_HOST=0.0.0.0
RUN install -d -o node -g node /var/lib/flotilla /var/backups/flotilla
WORKDIR /opt/flotilla
COPY --from=dependencies /src/node_modules node_modules
COPY --from=program /src/package.json /src/LICENSE ./
COPY --from=program /src/client client
COPY --from=program /src/dist dist
RUN ln -s /opt/flotilla/client/cli/flotilla.mjs /usr/local/bin/flotilla
# The user `node`. Kubernetes accepts only a number as proof that it is not root.
USER 1000:1000
VOLUME /var/lib/flotilla
EXPOSE 8080 7080
# Liveness only: a node without a quorum is healthy and must not be restarted for it. Slim images
# have no curl.
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s --retries=5 \
  CMD ["node", "dist/server/healthcheck.js"]
# The process itself is pid 1 and gets SIGTERM: npm would swallow it. Reaping orphans is left to
# `init: true`. scripts/lib/local-cluster.ts explains the options of Node.js.
ENTRYPOINT ["node", "--max-semi-space-size=16", "dist/server/main.js"]
