# ovnd's image: the static binary, a few directories, nothing else. The archives are
# what packaging/image.sh makes; it also imports one without this file, where no
# builder is at hand, and takes the settings from here.
#
#   packaging/image.sh archives
#   docker build -t ovnd -f packaging/Dockerfile packaging/image
FROM scratch
# BuildKit sets TARGETARCH; a default here would override it.
ARG TARGETARCH
ARG FILES=.
ADD ${FILES}/rootfs-${TARGETARCH:-amd64}.tar /
ENV PATH=/usr/bin OVND_STATE_DIR=/var/lib/ovnd HOME=/home/nonroot
USER 65532:65532
WORKDIR /home/nonroot
EXPOSE 2377/tcp 7946/tcp 7946/udp 4789/udp
HEALTHCHECK --interval=10s --timeout=5s --start-period=30s CMD ["/usr/bin/ovnd", "health"]
ENTRYPOINT ["/usr/bin/ovnd"]
CMD ["up", "--foreground"]
