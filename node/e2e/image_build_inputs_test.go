package e2e

import (
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/ovnd/ovnd/internal/model"
)

func testUnchangedContext(t *testing.T, n *node) {
	dir := newContext(t, "FROM BASE\nCOPY program link /srv/", map[string]string{"program": "1", "other": "2", "link": "-> other"})
	if err := os.Chmod(filepath.Join(dir, "program"), 0o755|fs.ModeSetuid); err != nil {
		t.Fatal(err)
	}
	for i, c := range []struct {
		other     string
		transfers bool
	}{{"2", true}, {"2", false}, {"3", true}, {"2", false}} {
		writeContext(t, dir, map[string]string{"other": c.other})
		if r := n.run("build", "-t", "app", dir); r.code != 0 || strings.Contains(r.stderr, "transfer context") != c.transfers {
			t.Errorf("build %d: %+v, want a transfer: %t", i, r, c.transfers)
		}
		n.wantListing("app", "srv/link 644 0:0 "+c.other+"\nsrv/program 4755 0:0 1")
	}
	archive := n.run("image", "save", "app").stdout
	if !strings.Contains(archive, "vnd.oci.image.layer") || strings.Contains(archive, "vnd.docker.image.rootfs") {
		t.Error("the image's manifest does not have OCI's media types alone")
	}
}

func testIdenticalSteps(t *testing.T, n *node) {
	dir := newContext(t, "FROM BASE\nRUN sleep 1; cat /proc/sys/kernel/random/uuid >/once", nil)
	var results [3]result
	var builds sync.WaitGroup
	for i := range results {
		builds.Go(func() { results[i] = n.run("build", "-q", dir) })
	}
	builds.Wait()
	if id := results[0].stdout; id == "" || results[1].stdout != id || results[2].stdout != id {
		t.Errorf("three builds at once give %+v", results)
	}
}

// A stored image does not serve another platform.
func testBuildPlatforms(t *testing.T, n *node) {
	const base = "127.0.0.1:1/base"
	n.must("build", "--platform", "linux/s390x", "-t", base, newContext(t, "FROM scratch\nCOPY Dockerfile /", nil))
	for platform, dockerfile := range map[string]string{
		runtime.GOARCH: "FROM " + base,
		"s390x":        "FROM --platform=linux/ppc64le " + base + " AS other\nFROM " + base + "\nCOPY --from=other / /other",
	} {
		if r := n.run("build", "--platform", "linux/"+platform, newContext(t, dockerfile, nil)); r.code != 1 || !strings.Contains(r.stderr, "only for linux/s390x") {
			t.Errorf("%s: %+v", platform, r)
		}
	}
}

// The node has neither the login nor the proxies.
func testCallerConfig(t *testing.T, n *node) {
	ref, _ := privateRegistry(t, n.host, buildBase(t, buildImage))
	dir := newContext(t, "FROM "+ref+"\nRUN [ $http_proxy,$no_proxy = http://proxy.test,given ]", map[string]string{
		"config.json": `{"auths":{"127.0.0.9:5001":{"auth":"bWU6c2VjcmV0"}},"proxies":{"default":{"httpProxy":"http://proxy.test","noProxy":"file"}}}`,
	})
	if r := n.run("build", dir); r.code != 1 {
		t.Errorf("without a login: %+v", r)
	}
	cmd := n.command(t.Context(), "build", "--build-arg", "no_proxy=given", dir)
	var output lockedBuffer
	cmd.Env, cmd.Stderr = append(cmd.Env, "DOCKER_CONFIG="+dir), &output
	if err := n.host.Start(cmd).Wait(); err != nil {
		t.Errorf("%v: %s", err, output.String())
	}
}

// ADD sends its secret. While a step runs, no record of the node has the step's secret.
func testBuildSecrets(t *testing.T, n *node) {
	secret := model.NewID()
	server := serveOnMachine(t, n, func(w http.ResponseWriter, r *http.Request) {
		found, _ := exec.Command("grep", "-rlsF", "-D", "skip", "--exclude-dir", "images", secret, n.stateDir).Output()
		fmt.Fprint(w, r.Header.Get("Authorization") == "Bearer "+secret, string(found))
	})
	dir := newContext(t, "FROM BASE\nADD http://"+server+"/added /\nRUN --mount=type=ssh --mount=type=secret,id=token,env=TOKEN wget -Y off -qO /during "+server, nil)
	writeContext(t, dir, map[string]string{"token": secret})
	n.must("build", "-t", "app", "--secret", "id=token,src="+dir+"/token", "--secret", "id=HTTP_AUTH_TOKEN_"+n.addr+",src="+dir+"/token", dir)
	n.wantListing("app", "added 600 0:0 true\nduring 644 0:0 false")
}

func testPlainLogs(t *testing.T, n *node) {
	r := n.run("build", newContext(t, `FROM BASE`+"\n"+`RUN printf '\033]0;title\a\033[32mgreen\033[0m line\r\n'`, nil))
	if !strings.Contains(r.stderr, " green line\n") || strings.ContainsAny(r.stderr, "\x1b\r\a") {
		t.Errorf("the log is %q", r.stderr)
	}
}

// BuildKit's clients send a file that they cannot open as an empty one.
func testUnreadableFile(t *testing.T, n *node) {
	needsOrdinaryUser(t, "root reads every file")
	dir := newContext(t, "FROM BASE\nCOPY data /data", map[string]string{"data/key": "text", "data/empty": ""})
	if err := os.Chmod(filepath.Join(dir, "data/key"), 0); err != nil {
		t.Fatal(err)
	}
	n.wantResult(n.run("build", dir), 1, `cannot read "data/key".*\.dockerignore`)
	writeContext(t, dir, map[string]string{".dockerignore": "data/key"})
	n.must("build", dir)
}
