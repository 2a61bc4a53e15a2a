package e2e

import (
	"os"
	"strings"
	"testing"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// awkwardFile builds an image with all that archivers lose or fail on. /id differs in each build without a cache.
const awkwardFile = `FROM ` + buildImage + `
RUN mkdir -p /x/replaced/old /x/readonly && cd /x && echo >gone >closed >readonly/f >owned && cat /proc/sys/kernel/random/uuid >/id
RUN --mount=type=cache,target=/c mkdir -p /c/d/e && chmod 500 /c/d && cd /x && rm -r gone replaced && mkdir -m 1777 replaced && \
	chmod 0 closed && touch readonly/g && chmod 555 readonly && chown 7:8 owned && ln owned hard && ln -s owned soft
`

// runnerPrelude has the steps of a job whose cache is in its checkout.
const runnerPrelude = `export XDG_CACHE_HOME=$HOME/ws/cache; base=$1
build() { ${program:-ovnd} test "$@" -- ${program:-ovnd} build -q -t app ~/app >/dev/null; }
look() { ${program:-ovnd} test -- ${program:-ovnd} container run --pull never --rm -l ovnd.users=all app sh -c \
	'cat /id; find /x | sort | xargs stat -c "%N %A %u:%g"; stat -c "%h %Y" /x/hard'; }
same() { look >~/now; diff ~/first ~/now; }
forget() { mv cache ~/moved; XDG_CACHE_HOME=~/other ovnd test -- true; mv ~/moved cache; } # as on another machine
mkdir -p ws; cd ws
`

// cacheRunner returns a user, and a function that runs a job's script. The script has to succeed and print the patterns.
func cacheRunner(t *testing.T) (n *node, job func(script string, patterns ...string) result) {
	n, base := testUser(t, "Dockerfile", awkwardFile), buildBase(t, buildImage)
	job = func(script string, patterns ...string) result {
		t.Helper()
		r := n.runOther("sh", "-ec", runnerPrelude+script, "sh", base)
		n.wantResult(r, 0, patterns...)
		return r
	}
	job(`mkdir ~/app; mv ~/Dockerfile ~/app`)
	t.Cleanup(func() { job(`rm -rf cache; XDG_CACHE_HOME=~/other ovnd test -- true`) }) // the unpacked layers are outside the home
	return n, job
}

func TestCacheIsRestored(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	_, job := cacheRunner(t)
	job(`build --load $base; look >~/first; tar -cf ~/saved cache; rm -rf cache
		mkdir ../second; cd ../second; tar -xf ~/saved; XDG_CACHE_HOME=$PWD/cache; build; same; rm -rf cache`)
}

// besideContainer runs a script while a job of the program $first has a container. Nothing on the disk names that one's
// image after the script's restore of the cache, whose archive is older.
const besideContainer = `beside() {
	rm -f ~/started ~/ended; ${first:-ovnd} test -- true; tar -cf ~/saved cache
	${first:-ovnd} test --load $base -- sh -ec '$0 container run -d --init --name idle ` + buildImage + ` sleep 999; touch ~/started
		until [ -e ~/ended ]; do sleep 0.1; done; $0 exec idle ls /bin/sh; $0 container rm -f idle; $0 image prune -af' ${first:-ovnd} & job=$!
	until [ -e ~/started ]; do kill -0 $job; sleep 0.1; done
	status=0; sh -ec "$1" || status=$?; touch ~/ended; wait $job; return $status
}
${first:-ovnd} test --load $base -- ${first:-ovnd} image prune -af
`

// TestRestoreBesideContainer restores and cleans the cache in one job, while another one's container runs.
func TestRestoreBesideContainer(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	const clean = `$second test -- sh -c "$second image prune -af; $second builder prune -f"`
	try := func(t *testing.T, first, second, script string, patterns ...string) {
		n, job := cacheRunner(t)
		n.env = append(n.env, "first="+first, "second="+second)
		job(besideContainer+`beside '`+script+`'`, append(patterns, "^/bin/sh$")...)
	}
	t.Run("tar", func(t *testing.T) { try(t, ovndPath, ovndPath, `tar -xf ~/saved; `+clean) })
	t.Run("more", func(t *testing.T) {
		tier.Full(t)
		try(t, ovndPath, ovndPath, `for i in 1 2 3; do rm -rf cache; `+clean+`; tar -xf ~/saved; `+clean+`; done`)
		try(t, ovndPath, ovndPath, `unset OVND_STATE_DIR; ! ovnd uninstall --force && ! HOME=~/app ovnd uninstall --force`, `"ovnd test" is running`)
		try(t, newestRelease(t), ovndPath, `tar -xf ~/saved; `+clean)
		try(t, ovndPath, newestRelease(t), `tar -xf ~/saved; `+clean)
	})
}

func TestCacheSurvivesRunners(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	lab.Program(t, "zip")
	lab.Program(t, "unzip")
	_, job := cacheRunner(t)
	job(`git init -q; build --load $base; look >~/first; tar -cf ~/saved cache; cat ~/first`, "closed -{10}", "owned .* 7:8", "replaced drwxrwxrwt")
	for _, script := range []string{
		`zip -qr ~/saved.zip cache; git clean -qffdx; unzip -qDD ~/saved.zip; forget`,
		`(umask 000; cp -rL --no-preserve=all cache copy; rm -rf cache; mv copy cache; forget; same)`,
		`chmod -R a=rX cache`,
		`tar -xf ~/saved`,
		`ovnd test -- sh -ec 'ovnd container run -d --name idle app sleep 99
			env -u OVND_HOST -u OVND_STATE_DIR -u OVND_SWARM_DIR HOME=$HOME/app XDG_CACHE_HOME=$HOME/other ovnd uninstall --force; ovnd exec idle cat /id'`,
		`find cache -path '*/blobs/*' -type f -size +99k -exec truncate -s 512 {} +; same; forget`, // the unpacked layer repairs it
		`ovnd test -- sh -c 'ovnd container run app chmod 0 /x; tar -cf ~/during cache; git clean -qffdx'; tar -xf ~/during`,
	} {
		if r := job(script + "; same; build; same"); strings.Contains(r.stderr, "lost") || strings.Contains(r.stderr, "WARNING") {
			t.Errorf("%s:\n%s", script, r.stderr)
		}
	}
	// An interrupted save or restore has lost one file, or its end.
	for file := range strings.FieldsSeq(job(`tar -tf ~/saved | grep -E 'sha256/.|references.json'`).stdout) {
		for _, damage := range []string{"rm ", "truncate -s 9 "} {
			job(`rm -rf cache; tar -xf ~/saved; forget; ` + damage + file + `
				if look >~/now 2>~/said; then diff ~/first ~/now; else grep 'cache has lost' ~/said; fi; build --load $base; look`)
		}
	}
	job(`ovnd test -- sh -c 'ovnd image prune -af && ovnd builder prune -f'; echo left: $(ls cache/ovnd/test/images/blobs/sha256)`, "^left:$")
}

// TestCacheOfRelease shares a cache with the previous release, also at the same time.
func TestCacheOfRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	program := newestRelease(t)
	n, job := cacheRunner(t)
	n.env = append(n.env, "earlier="+program)
	job(`(program=$earlier; build --load $base; look >~/first); unshare -r tar -cf ~/saved cache; build; same
		printf 'FROM app\nRUN --mount=type=cache,target=/c ls /c/d/e' | ovnd test -- ovnd build -q -`)
	job(`(program=$earlier; look | diff ~/first -) & same; wait $!; forget; same; rm -rf cache`)
	job(`tar -xf ~/saved; forget; build; same; rm -rf cache`)
}

// TestImagesOnOverlays: the root file system of a container has its own whiteouts.
func TestImagesOnOverlays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, mount := range map[string]string{"kernel": "busybox mount -t overlay overlay -o userxattr,", "fuse": "fuse-overlayfs -o "} {
		t.Run(name, func(t *testing.T) {
			if name == "fuse" {
				lab.Program(t, "fuse-overlayfs")
				device, err := os.OpenFile("/dev/fuse", os.O_RDWR, 0)
				if err != nil {
					t.Skip(err)
				}
				device.Close()
			}
			n, job := cacheRunner(t)
			job(`build --load $base`)
			n.wantResult(n.onMachine(`mkdir l u w m; `+mount+`lowerdir=l,upperdir=u,workdir=w m; trap 'busybox umount -l m' EXIT
				cp -r ws/cache m; export XDG_CACHE_HOME=~/m/cache
				ovnd test -- ovnd container run --pull never --rm app sh -c 'cd /x; echo $(ls -A . replaced)'`),
				0, "^.: closed hard owned readonly replaced soft replaced:$")
		})
	}
}
