# The image of Regent: agent, supervisor, controller and regentctl, static, without a shell, not root.
# Any builder will do: docker build -t regent:dev .
FROM node:22-bookworm-slim AS node

# By digest, for a tag can be moved; `docker buildx imagetools inspect rust:1.95-slim-bookworm` tells the present one.
FROM rust:1.95-slim-bookworm@sha256:d7482085ff5b415f84dba5647ae71606650bdef00db7aeb69f4b3d170c3e4082 AS build
# Set by builders that know of platforms; otherwise the image is for the machine that builds it.
ARG TARGETARCH=
RUN apt-get update -qq && apt-get install -y -qq --no-install-recommends gcc libc6-dev binutils
# Builds the web console.
COPY --from=node /usr/local/ /opt/node/
ENV PATH=$PATH:/opt/node/bin
WORKDIR /source
COPY . .
# The context has no .git, so pass --build-arg REGENT_COMMIT="$(git rev-parse HEAD)".
ARG REGENT_COMMIT=
RUN chaos/kube/image.sh ${TARGETARCH:+--arch "$TARGETARCH"} --root /image

FROM scratch
COPY --from=build /image/ /
USER 65532:65532
ENV PATH=/
ENTRYPOINT ["/regent"]
