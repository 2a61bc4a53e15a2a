package e2e

// A buildCase is a Dockerfile with the image that Docker's BuildKit builds from it. TestBuildsOfDocker holds want against Docker.
type buildCase struct {
	name       string
	dockerfile string            // BASE stands for the image of buildBase
	files      map[string]string // of the context: see writeContext
	args       []string
	// want has the files that differ from the base image, as imageListing prints them.
	want string
	// needsNewDocker marks syntax that Docker 20.10 lacks.
	needsNewDocker bool
}

var buildCases = []buildCase{{
	name: "owners of copies",
	dockerfile: `FROM BASE AS first
RUN mkdir /data && echo a >/data/conf && ln -s conf /data/link && chown -hR app:media /data && chmod 640 /data/conf && sed -i s/a/b/ /data/conf
FROM BASE
COPY --from=first /data /data
COPY plain /srv/
COPY --chown=app:app plain /new/deep/
COPY --chown=7 --chmod=600 plain /srv/seven
RUN chown app:app /home/app
COPY . /home/app
`,
	files: map[string]string{"plain": "1", "dir/file": "2", "link": "-> plain", ".dockerignore": "Dockerfile\n.dockerignore"},
	want: `
data/ 755 0:0
data/conf 640 1000:2000 b
data/link -> conf 1000:2000
home/app/ 755 1000:1000
home/app/dir/ 755 0:0
home/app/dir/file 644 0:0 2
home/app/link -> plain 0:0
home/app/plain 644 0:0 1
new/ 755 1000:1000
new/deep/ 755 1000:1000
new/deep/plain 644 1000:1000 1
srv/plain 644 0:0 1
srv/seven 600 7:7 1`,
}, {
	name: "users",
	dockerfile: `FROM BASE
RUN chown app:app /home/app && su app -c 'id >/home/app/by-su' && ln -s x /home/app/of-root
RUN mkdir -m 2777 /shared && chown :media /shared && touch /shared/of-root && chmod g-s /shared
RUN touch /far && chown 69637:69637 /far
RUN echo x >/srv/capable && setcap cap_net_bind_service+ep /srv/capable && echo x >/srv/cleared && chmod 4755 /srv/cleared && chown app /srv/cleared
USER app
WORKDIR /work/here
RUN umask 027 && mkdir /tmp/dir && mkfifo /tmp/pipe && ln -s dir /tmp/link && cp -p /etc/group /tmp/copy && ! chown root /tmp/dir
RUN stat -c %u:%g /far /home/app /etc/passwd /tmp/dir /shared/of-root | xargs >seen && chmod 4755 seen
`,
	want: `
far 644 69637:69637
home/app/ 755 1000:1000
home/app/by-su 644 1000:1000 uid=1000(app) gid=1000(app) groups=1000(app),2000(media)
home/app/of-root -> x 0:0
shared/ 777 0:2000
shared/of-root 644 0:2000
srv/capable 644 0:0 x with capabilities
srv/cleared 755 1000:0 x
tmp/copy 644 1000:1000 root:x:0: app:x:1000: media:x:2000:app
tmp/dir/ 750 1000:1000
tmp/link -> dir 1000:1000
tmp/pipe pipe 640 1000:1000
work/ 755 1000:1000
work/here/ 755 1000:1000
work/here/seen 4755 1000:1000 69637:69637 1000:1000 0:0 1000:1000 0:2000
config {"User":"app","WorkingDir":"/work/here"}`,
}, {
	name: "a replaced directory",
	dockerfile: `FROM BASE
RUN mkdir -p /d/same /d/gone && touch /d/old /d/same/old
RUN rm -r /d && mkdir -p /d/same && touch /d/new && rm -r /home
RUN find /d | sort | xargs >/seen
`,
	want: `
d/ 755 0:0
d/new 644 0:0
d/same/ 755 0:0
home/ is missing
home/app/ is missing
seen 644 0:0 /d /d/new /d/same`,
}, {
	name: "links",
	dockerfile: `FROM BASE AS first
RUN echo inside >/etc/hostfile && ln -s /etc/hostfile /absolute && ln -s ../../../../etc/hostfile /relative
FROM BASE
COPY plain /var/run/
COPY --from=first /absolute /relative /srv/
COPY out /srv/context
`,
	files: map[string]string{"plain": "1", "etc/passwd": "of the context", "out": "-> /etc/passwd"},
	want: `
run/plain 644 0:0 1
srv/absolute 644 0:0 inside
srv/context 644 0:0 of the context
srv/relative 644 0:0 inside`,
}, {
	name:       "names in Latin-1",
	dockerfile: "FROM BASE\nCOPY dir /srv\nRUN mv /srv/caf* /srv/cafe",
	files:      map[string]string{"dir/caf\xe9": "1"},
	want:       "srv/cafe 644 0:0 1",
}, {
	name: "an archive",
	dockerfile: `FROM BASE
ADD owned.tar /unpacked/
COPY owned.tar /srv/packed.tar
RUN [ -f /srv/packed.tar ] && rm /srv/packed.tar
`,
	files: map[string]string{"owned.tar": ownedArchive()},
	want: `
unpacked/ 755 0:0
unpacked/dir/ 750 1000:2000
unpacked/dir/file 4750 1000:2000 1
unpacked/dir/link -> file 5:6`,
}, {
	name: "mounts",
	dockerfile: `FROM BASE
USER app
RUN --mount=type=cache,target=/home/app/.cache/deep,id=CACHE,uid=1000,gid=2000,mode=0750 stat -c '%a %u:%g' /home/app/.cache/deep >/tmp/cache && echo kept >/home/app/.cache/deep/f
RUN --mount=type=cache,target=/c,id=CACHE,uid=1000,gid=2000,mode=0750 --mount=type=secret,id=token,uid=1000,mode=0440 --mount=source=list,target=/in/list \
	--mount=type=tmpfs,target=/scratch cat /c/f /in/list >/tmp/read && stat -c '%a %s' /run/secrets/token >>/tmp/read
USER root
RUN --mount=target=/src,rw touch /src/lost && ls /src | xargs >/tmp/listed
`,
	files: map[string]string{"list": "listed\n", "token": "hunter2"},
	args:  []string{"--secret", "id=token,src=CONTEXT/token"},
	want: `
tmp/cache 644 1000:1000 750 1000:2000
tmp/listed 644 0:0 Dockerfile list lost token
tmp/read 644 1000:1000 kept listed 440 7
config {"User":"root"}`,
}, {
	name: "stages",
	dockerfile: `FROM BASE AS unused
RUN false
FROM BASE AS parent
ARG WHO=nobody
ONBUILD RUN echo once >>/onbuild
FROM parent AS child
FROM BASE AS other
RUN echo "[$WHO]" >/who
FROM child
VOLUME /volume
RUN mkdir -p /volume && echo stays >/volume/f
COPY --from=other /who /
ENV A=b
LABEL team=x
EXPOSE 80
CMD ["sh"]
`,
	args: []string{"--build-arg", "WHO=carol"},
	want: `
onbuild 644 0:0 once
volume/ 755 0:0
volume/f 644 0:0 stays
who 644 0:0 []
config {"Cmd":["sh"],"Env":["A=b"],"Labels":{"team":"x"},"Volumes":{"/volume":{}},"ExposedPorts":{"80/tcp":{}}}`,
}, {
	name: "today's syntax",
	dockerfile: `# syntax=docker/dockerfile:1
FROM BASE
COPY --link --chown=5:6 a/x.txt /linked/
COPY --parents --exclude=**/*.log a/ /parents/
COPY --from=more more /srv/
COPY --chmod=u+x <<EOF /srv/tool
echo ran
EOF
RUN --mount=type=secret,id=token,env=TOKEN <<EOF
sh /srv/tool >/out
echo ${#TOKEN} >>/out
EOF
`,
	files: map[string]string{"a/x.txt": "x", "a/y.log": "y", "token": "hunter2", "other/more": "more"},
	args:  []string{"--secret", "id=token,src=CONTEXT/token", "--build-context", "more=CONTEXT/other"},
	want: `
linked/ 755 5:6
linked/x.txt 644 5:6 x
out 644 0:0 ran 7
parents/ 755 0:0
parents/a/ 755 0:0
parents/a/x.txt 644 0:0 x
srv/more 644 0:0 more
srv/tool 744 0:0 echo ran`,
	needsNewDocker: true,
}}
