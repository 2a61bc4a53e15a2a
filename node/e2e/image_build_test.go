package e2e

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/moby/moby/client"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const buildImage = "ovnd-test-base:1"

// builderNode starts a single node that has the image of buildBase.
func builderNode(t *testing.T, env ...string) *node {
	t.Helper()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24) // steps cannot reach a loopback address
	n := newNode(t, hosts[0], "n1", addrs[0])
	n.env = append(n.env, env...)
	n.up().must("image", "load", "-i", buildBase(t, buildImage))
	return n
}

// newContext returns a directory with a Dockerfile and files.
func newContext(tb testing.TB, dockerfile string, files map[string]string) string {
	tb.Helper()
	dir := tb.TempDir()
	writeContext(tb, dir, files)
	writeContext(tb, dir, map[string]string{"Dockerfile": strings.NewReplacer("BASE", buildImage, "CACHE", model.NewID()).Replace(dockerfile)})
	return dir
}

// listing saves an image of the node, or of the engine that flags name, and returns its imageListing.
func (n *node) listing(image string, flags ...string) string {
	n.t.Helper()
	archive := filepath.Join(n.t.TempDir(), "saved.tar")
	n.must(append(flags, "image", "save", "-o", archive, image)...)
	return imageListing(n.t, archive)
}

func (n *node) wantListing(image, want string, flags ...string) {
	n.t.Helper()
	wanted, got := strings.Split(strings.TrimSpace(want), "\n"), strings.Split(n.listing(image, flags...), "\n")
	if len(flags) > 0 { // Docker 20.10 leaves mount points in layers, and some removed directories (moby#42662)
		got = slices.DeleteFunc(got, func(line string) bool { return strings.HasSuffix(line, "/ 755 0:0") && !slices.Contains(wanted, line) })
	}
	if diff := cmp.Diff(wanted, got); diff != "" {
		n.t.Errorf("image %s (-want +got):\n%s", image, diff)
	}
}

// check builds a case on the node, or on the engine that flags name.
func (c buildCase) check(t *testing.T, n *node, image string, flags ...string) {
	dir := newContext(t, c.dockerfile, c.files)
	args := slices.Concat(flags, []string{"build", "--network", "none", "-t", image, dir})
	for _, arg := range c.args {
		args = append(args, strings.ReplaceAll(arg, "CONTEXT", dir))
	}
	n.must(args...)
	n.wantListing(image, c.want, flags...)
}

// TestBuild builds images as an ordinary user with one user ID.
func TestBuild(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := builderNode(t)
	var tests []subtest
	for _, c := range buildCases {
		tests = append(tests, subtest{c.name, func(t *testing.T, n *node) { c.check(t, n, "app") }})
	}
	n.runSubtests(append(tests,
		subtest{"cache", testBuildCache},
		subtest{"unchanged context", testUnchangedContext},
		subtest{"unreadable file", testUnreadableFile},
		subtest{"identical steps", testIdenticalSteps},
		subtest{"platforms", testBuildPlatforms},
		subtest{"caller's configuration", testCallerConfig},
		subtest{"secrets", testBuildSecrets},
		subtest{"confinement", testStepConfinement},
		subtest{"plain logs", testPlainLogs},
		subtest{"cache mounts", testCacheMounts},
		subtest{"failures", testBuildFailures},
		subtest{"downloads and allowed hosts", testBuildNetwork},
		subtest{"POST /build", testClassicBuild},
		subtest{"as buildx", testBuildByGateway},
		subtest{"as Docker 20.10", testBuildOfOldCLI},
		subtest{"ovnd's own files", testOwnFilesStayOut},
		subtest{"outputs", testBuildOutputs},
		subtest{"commit", testCommitKeepsOwners},
		subtest{"su", testSuInContainer},
		subtest{"log", testBuildsLogNoErrors},
		subtest{"killed node", testBuildKilled},
		subtest{"prune", testBuilderPrune},
	)...)
}

// TestBuildWithoutOverlays: builds give the same images on a file system without overlay mounts, such as a pod's root.
func TestBuildWithoutOverlays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	tests := []subtest{{"cache", testBuildCache}, {"secrets", testBuildSecrets}, {"cache mounts", testCacheMounts}, {"outputs", testBuildOutputs}}
	for _, c := range buildCases {
		tests = append(tests, subtest{c.name, func(t *testing.T, n *node) { c.check(t, n, "app") }})
	}
	builderNode(t, "OVND_IMAGE_KIND=copy").runSubtests(tests...)
}

func testBuildCache(t *testing.T, n *node) {
	const dockerfile = `FROM BASE AS first
ARG STAGE
COPY src /src
RUN chown ${STAGE:-0} /src/a
FROM BASE
COPY --from=first /src /src
RUN --mount=source=bound,target=/bound --mount=type=secret,id=token,env=TOKEN <<EOF
cat /proc/sys/kernel/random/uuid >/made # 1
EOF
`
	dir := newContext(t, dockerfile, map[string]string{"src/a": "1", "bound": "1", ".dockerignore": "**/*.log"})
	at, old := func(name string) string { return filepath.Join(dir, name) }, time.Unix(1e9, 0)
	write := func(name, content string) func() error {
		return func() error {
			return errors.Join(os.WriteFile(at(name), []byte(content), 0o644), os.Chtimes(at(name), old, old))
		}
	}
	text, _ := os.ReadFile(at("Dockerfile"))
	last := n.must("build", "-q", dir)
	for _, c := range []struct {
		change string
		do     func() error
		args   []string
		same   bool
	}{
		{"a new time", write("src/a", "1"), nil, true},
		{"an ignored file and a secret", write("src/debug.log", ""), []string{"--secret", "id=token,env=PATH"}, true},
		{"an earlier stage that gives the same files", nil, []string{"--build-arg", "STAGE=root"}, true},
		{"content of the same size and time", write("src/a", "2"), nil, false},
		{"a mode", func() error { return os.Chmod(at("src/a"), 0o755) }, nil, false},
		{"a name", func() error { return os.Rename(at("src/debug.log"), at("src/b")) }, nil, false},
		{"a bind mount's source", write("bound", "2"), nil, false},
		{"a heredoc", write("Dockerfile", strings.Replace(string(text), "# 1", "# 2", 1)), nil, false},
		{"--no-cache", nil, []string{"--no-cache"}, false},
		{"an owner in an earlier stage", nil, []string{"--build-arg", "STAGE=app"}, false},
	} {
		if c.do != nil {
			if err := c.do(); err != nil {
				t.Fatal(err)
			}
		}
		id := n.must(append([]string{"build", "-q", dir}, c.args...)...)
		if (id == last) != c.same {
			t.Errorf("after %s: the same image is %v, want %v", c.change, id == last, c.same)
		}
		last = id
	}
}

func testCacheMounts(t *testing.T, n *node) {
	dir := newContext(t, `FROM BASE
ARG N
RUN --mount=type=cache,id=counter,target=/c echo $N >>/c/f
RUN --mount=type=cache,id=counter,target=/c cp /c/f /seen`, nil)
	for i, want := range []string{"0", "0 1", "2"} {
		n.must("build", "--network", "none", "-t", "app", fmt.Sprint("--build-arg=N=", i), fmt.Sprint("--no-cache=", i == 2), dir)
		n.wantListing("app", "seen 644 0:0 "+want)
	}
}

// wantNoLeftovers fails if a build has left files, a container or an image of this name.
func (n *node) wantNoLeftovers(image string) {
	n.t.Helper()
	eventually.NoError(n.t, "the build's files are gone", func() error {
		for _, pattern := range []string{"builds/*", "containers/*", "images/layers/*.partial"} {
			if left, _ := filepath.Glob(filepath.Join(n.stateDir, pattern)); len(left) > 0 {
				return fmt.Errorf("%v", left)
			}
		}
		return nil
	})
	if left := n.must("ps", "-aq") + n.must("image", "ls", "-q", image); left != "" {
		n.t.Errorf("the build has left %s", left)
	}
}

func testBuildFailures(t *testing.T, n *node) {
	n.must("build", "--platform", "linux/s390x", "-t", "foreign", newContext(t, "FROM scratch\nCOPY Dockerfile /", nil))
	for dockerfile, want := range map[string]string{
		"FROM BASE\nRUN true\nRUM true":                       "Dockerfile:3: dockerfile parse error on line 3: unknown instruction: RUM",
		"FROM BASE\nRUN echo the $((6*7))nd reason; exit 3":   "the 42nd reason",
		"FROM BASE\n\nRUN exit 3":                             `Dockerfile:3: process "/bin/sh -c exit 3" did not complete successfully: exit code: 3`,
		"FROM BASE\nCOPY missing /":                           `Dockerfile:2: "/missing": not found`,
		"FROM BASE\nCOPY out /":                               `Dockerfile:2: "/out": not found`,
		"FROM BASE\nCOPY --chown=carol Dockerfile /":          "Dockerfile:2: owner carol",
		"FROM BASE\nUSER carol\nRUN true":                     "unable to find user carol",
		"FROM BASE\nRUN --mount=type=secret,id=x,required ls": "secret x: not found",
		"FROM BASE\nRUN --network=host true":                  "add --allow network.host",
		"FROM BASE\nRUN --mount=type=ssh,required true":       "Dockerfile:2: RUN --mount=type=ssh is not supported",
		"FROM BASE\nRUN --security=insecure true":             "RUN --security=insecure is not supported",
		"FROM BASE\nADD https://git.example/a.git /":          "Git sources are not supported",
		"FROM --platform=linux/s390x foreign\nRUN true":       "ovnd cannot RUN programs for linux/s390x",
		"# syntax=example/frontend\nFROM BASE":                `only the Dockerfile frontend, not "example/frontend"`,
	} {
		r := n.run("build", "-q", "-t", "failed", newContext(t, dockerfile, map[string]string{"out": "-> /etc/passwd"}))
		if r.code != 1 || !strings.Contains(r.stderr, want) {
			t.Errorf("%q: %+v, want %q", dockerfile, r, want)
		}
	}
	n.wantNoLeftovers("failed")
}

// serveFile serves one text on the node's machine, and returns its address.
func serveFile(t *testing.T, n *node, text string) string {
	t.Helper()
	return serveOnMachine(t, n, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, text) })
}

func serveOnMachine(t *testing.T, n *node, handler http.HandlerFunc) string {
	t.Helper()
	var ln net.Listener
	if err := n.host.Do(func() (err error) {
		ln, err = net.Listen("tcp", net.JoinHostPort(n.addr, "0"))
		return err
	}); err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: handler}
	go server.Serve(ln)
	t.Cleanup(func() { server.Close() })
	return ln.Addr().String()
}

func testBuildNetwork(t *testing.T, n *node) {
	archive := ownedArchive()
	server := serveFile(t, n, archive)
	url := "http://" + server + "/a.tar"
	add := newContext(t, fmt.Sprintf("FROM BASE\nADD --checksum=sha256:%x %s /srv/\nRUN tar -tf /srv/a.tar >/listed && rm /srv/a.tar", sha256.Sum256([]byte(archive)), url), nil)
	get := newContext(t, "FROM BASE\nRUN wget -Y off -qO /dev/null "+url, nil)
	n.must("build", "-t", "app", add)
	n.wantListing("app", "listed 644 0:0 dir dir/file dir/link")
	if r := n.run("build", newContext(t, fmt.Sprintf("FROM BASE\nADD --checksum=sha256:%064d %s /", 0, url), nil)); !strings.Contains(r.stderr, "digest mismatch") {
		t.Errorf("a wrong checksum: %+v", r)
	}
	n.must("build", get)
	for _, dir := range []string{add, get} {
		n.must("build", "--egress", server, dir)
		n.must("build", "--egress", "audit", dir)
		if r := n.run("build", "--egress", "other.example", dir); r.code != 1 || !strings.Contains(r.stderr, "refused") {
			t.Errorf("a host that is not allowed: %+v", r)
		}
	}
	if r := n.run("build", "--egress", server, newContext(t, "FROM BASE\nRUN --network=host true", nil)); !strings.Contains(r.stderr, "leave out --network=host") {
		t.Errorf("a step on the host's network: %+v", r)
	}
	n.must("build", "--network", "none", "--allow", "network.host", newContext(t, "FROM BASE\nRUN --network=host wget -Y off -qO /dev/null "+url, nil))
	n.must("network", "create", "--attachable", "--internal", "closed")
	if r := n.run("build", "--network", "closed", get); r.code != 1 || !strings.Contains(r.stderr, "wget") {
		t.Errorf("on an internal network: %+v", r)
	}
}

// postBuild builds as docker-py and Testcontainers do, and returns the response or the error.
func postBuild(t *testing.T, n *node, dockerfile string, o client.ImageBuildOptions, more ...tar.Header) string {
	t.Helper()
	ctx, api := buildClient(t, n)
	var body bytes.Buffer
	w := tar.NewWriter(&body)
	for name, text := range map[string]string{"Dockerfile": strings.ReplaceAll(dockerfile, "BASE", buildImage), ".dockerignore": "Dockerfile\n.*\n*/*.log"} {
		w.WriteHeader(&tar.Header{Name: name, Size: int64(len(text)), Mode: 0o644})
		io.WriteString(w, text)
	}
	w.Flush()
	body.WriteString(tarOf(more...))
	res, err := api.ImageBuild(ctx, &body, o)
	if err != nil {
		return err.Error()
	}
	defer res.Body.Close()
	text, _ := io.ReadAll(res.Body)
	return string(text)
}

func testClassicBuild(t *testing.T, n *node) {
	outside := t.TempDir()
	out := postBuild(t, n, "FROM BASE\nARG WHO\nCOPY . /srv/\nRUN echo hello $WHO && rm -r /srv/tmp /srv/out",
		client.ImageBuildOptions{Tags: []string{"classic"}, BuildArgs: map[string]*string{"WHO": new("carol")}, Labels: map[string]string{"a": "b"}},
		tar.Header{Typeflag: tar.TypeReg, Name: "deep/file", Mode: 0o644, Uid: 1234, PAXRecords: map[string]string{"SCHILY.xattr.user.ovnd.owner": "5:5"}},
		tar.Header{Typeflag: tar.TypeReg, Name: "../../up", Mode: 0o200},
		tar.Header{Typeflag: tar.TypeDir, Name: "locked", Mode: 0o555},
		tar.Header{Typeflag: tar.TypeReg, Name: "locked/ignored.log", Mode: 0o644},
		tar.Header{Typeflag: tar.TypeDir, Name: "tmp", Mode: 0o755},
		tar.Header{Typeflag: tar.TypeSymlink, Name: "out", Linkname: "/tmp"},
		tar.Header{Typeflag: tar.TypeReg, Name: "out/" + filepath.Base(outside), Mode: 0o644},
	)
	id := n.must("image", "ls", "-q", "classic")
	for _, want := range []string{"Step 3/3 : RUN echo hello carol", `hello carol\n`, "Successfully built " + id, "Successfully tagged classic:latest"} {
		if !strings.Contains(out, want) {
			t.Errorf("the response lacks %q:\n%s", want, out)
		}
	}
	n.wantListing("classic", "srv/deep/ 755 0:0\nsrv/deep/file 644 0:0 1\nsrv/locked/ 555 0:0\nsrv/up 200 0:0 1\n"+`config {"Labels":{"a":"b"}}`)
	out = postBuild(t, n, "FROM BASE\nRUN echo the $((6*7))nd reason >&2; exit 3", client.ImageBuildOptions{SuppressOutput: true})
	if !strings.Contains(out, "[91mthe 42nd reason") || !strings.Contains(out, `"errorDetail":{"code":3,"message":"Dockerfile:2: The command '/bin/sh`) {
		t.Errorf("a failed quiet build: %s", out)
	}
	if out := postBuild(t, n, "FROM BASE", client.ImageBuildOptions{Dockerfile: "../../../../etc/passwd"}); !strings.Contains(out, "failed to read dockerfile") {
		t.Errorf("a Dockerfile outside of the context: %s", out)
	}
}

func testBuildOutputs(t *testing.T, n *node) {
	const dockerfile = "FROM " + buildImage + " AS first\nRUN echo made >/f\nFROM scratch\nCOPY --from=first /f /"
	out := t.TempDir()
	if r := n.runWith(strings.NewReader(dockerfile), "build", "-o", out, "-"); r.code != 0 {
		t.Fatalf("%+v", r)
	}
	if got, err := os.ReadFile(filepath.Join(out, "f")); string(got) != "made\n" {
		t.Errorf("the output has %q: %v", got, err)
	}
}

func testCommitKeepsOwners(_ *testing.T, n *node) {
	n.must("container", "run", "--name", "user", "-u", "app", buildImage, "sh", "-c", "echo 1 >/owned/new && touch /owned/as-app")
	n.must("container", "run", "--name", "root", buildImage, "sh", "-c",
		`echo 1 >/srv/given && chown 5:6 /srv/given && chown app /home/app && sed -i s/a/b/ /owned/as-app && touch /home && ln /usr/bin/gosu /usr/bin/old && rm /usr/bin/old
		/bin/su app -c 'echo 2 >~/by-su && touch /tmp/setuid && chmod 4755 /tmp/setuid'`)
	for name, want := range map[string]string{
		"user": "owned/new 644 1000:1000 1\n" + `config {"Cmd":["true"],"User":"app"}`,
		"root": "home/app/ 755 1000:0\nhome/app/by-su 644 1000:1000 2\nsrv/given 644 5:6 1\ntmp/setuid 4755 1000:1000\n" + `config {"Cmd":["true"]}`,
	} {
		n.must("container", "commit", "-c", `CMD ["true"]`, name, "committed")
		n.must("container", "rm", name)
		n.wantListing("committed", want)
	}
}

// testStepConfinement: the kernel's view of a step is that of a container.
func testStepConfinement(t *testing.T, n *node) {
	n.must("build", "--network", "none", newContext(t, `FROM BASE
RUN grep 'CapBnd:.00000000a80425fb' /proc/self/status && ! unshare -Un true
RUN test ! -f /proc/interrupts && grep ' /proc/sys proc ro,' /proc/self/mounts
`, nil))
}

func testSuInContainer(t *testing.T, n *node) {
	defer n.run("container", "rm", "-f", "su")
	// By its path, because Debian's static BusyBox prefers its own commands.
	script := `/bin/su app -c 'echo $(id -u) $HOME $0' name; /bin/su - -s /bin/ash app -c 'pwd'; gosu app su root -c id 2>&1
		cd /usr/bin && ln gosu old && cp /bin/busybox new && mv new gosu && rm old && echo replaced; exec sleep 1000`
	n.must("container", "run", "-d", "--name", "su", buildImage, "sh", "-c", script)
	const want = "1000 /home/app name\n/home/app\nsu: only root may change the user in a container with one user ID\nreplaced"
	n.waitPrints(want, "logs", "su")
	files := make(map[string]string)
	applyLayer(t, files, strings.NewReader(n.run("container", "export", "su").stdout))
	if files["bin/su"] != "-> busybox 0:0" || files["owned/"] != "700 1000:2000" {
		t.Errorf("the export has su as %q, and a user's directory as %q", files["bin/su"], files["owned/"])
	}
	n.must("container", "restart", "-t", "0", "su") // the container's own gosu is replaced again
	n.waitPrints("1000", "exec", "su", "gosu", "app", "id", "-u")
}

func testBuildKilled(t *testing.T, n *node) {
	dir := newContext(t, "FROM BASE\nRUN cat /proc/sys/kernel/random/uuid >/made\nARG WAIT\nRUN echo $((6*7))nd step && sleep $WAIT", nil)
	for _, killNode := range []bool{false, true} {
		ctx, interrupt := context.WithCancel(t.Context())
		cmd := n.command(ctx, "build", "-t", "killed", "--build-arg", "WAIT=1000", dir)
		var progress lockedBuffer
		cmd.Stderr = &progress
		client := n.host.Start(cmd)
		eventually.NoError(n.t, "the second step runs", func() error {
			if !strings.Contains(progress.String(), "42nd step") {
				return errors.New(progress.String())
			}
			return nil
		})
		if killNode {
			n.kill()
			n.up()
		}
		interrupt()
		<-client.Done()
		n.wantNoLeftovers("killed")
	}
	if r := n.run("build", "--build-arg", "WAIT=0", dir); r.code != 0 || !strings.Contains(r.stderr, "CACHED") {
		t.Errorf("the first step is not in the cache: %+v", r)
	}
}

func testBuilderPrune(t *testing.T, n *node) {
	cache := func() string {
		return strings.TrimSpace(n.must("system", "df", "--format", `{{if eq .Type "Build Cache"}}{{.TotalCount}}{{end}}`))
	}
	dir := newContext(t, "FROM BASE\nRUN cat /proc/sys/kernel/random/uuid >/made", nil)
	id := n.must("build", "-q", dir)
	n.must("image", "rm", id)
	n.must("builder", "prune", "-f", "--filter", "until=1h")
	if again := n.must("build", "-q", dir); again != id || cache() == "0" {
		t.Errorf("without its image, a step has left the cache: %s, %s, %s entries", id, again, cache())
	}
	n.must("image", "prune", "-af")
	n.must("builder", "prune", "-f")
	layers, _ := filepath.Glob(filepath.Join(n.stateDir, "images/layers/*"))
	if got := cache(); got != "0" || len(layers) > 0 {
		t.Errorf("after the prune the cache has %s entries, and the store the layers %v", got, layers)
	}
}

// TestTestBuilds: `ovnd test -c` builds the images of its files, and the next run finds their steps in the cache.
func TestTestBuilds(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	n := testUser(t, "token", "hunter2", "App.Dockerfile", "FROM lib\nARG WHO\nRUN --mount=type=secret,id=key echo $WHO $(wc -c </run/secrets/key) >>/made\n", "compose.yml", `
services:
  app:
    build: {dockerfile: App.Dockerfile, args: {WHO: carol}, secrets: [{source: token, target: key}], additional_contexts: {lib: "service:lib"}}
    command: [cat, /made]
  lib:
    build: {dockerfile_inline: "FROM `+buildImage+`\nRUN cat /proc/sys/kernel/random/uuid >/made"}
    command: ["true"]
  loaded:
    image: `+buildImage+`
    build: ./missing
    command: ["true"]
secrets: {token: {file: token}}
`)
	logs := []string{"-c", "compose.yml", "--", "sh", "-c", "until ovnd service logs --raw app | grep carol >/dev/null; do sleep 0.05; done; ovnd service logs --raw app"}
	first := n.run(append([]string{"test", "--load", buildBase(t, buildImage)}, logs...)...)
	n.wantTest(first, 0, "^carol 7$", "Using the loaded image "+buildImage)
	if second := n.run(append([]string{"test"}, logs...)...); second.stdout != first.stdout {
		t.Errorf("the first run printed %q, and the second %+v", first.stdout, second)
	}
}
