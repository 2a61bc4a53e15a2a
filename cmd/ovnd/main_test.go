//go:build linux

package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/tokenarg"
)

// childEnv makes the test binary run as a program that the tests start.
const childEnv = "OVND_TEST_CHILD"

func TestMain(m *testing.M) {
	if strings.HasPrefix(os.Args[0], "ovnd-") { // a real node, or one of its child processes
		os.Exit(dispatch())
	}
	if kind := os.Getenv(childEnv); kind != "" {
		runChild(kind)
	}
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") { // a command has started its own program, as doctor does
		os.Exit(dispatch())
	}
	// The user's environment must not select a node.
	for _, name := range []string{"OVND_HOST", "OVND_STATE_DIR"} {
		_ = os.Unsetenv(name)
	}
	_ = os.Setenv("OVND_JOB", "") // nor make the tests a CI job
	os.Exit(m.Run())
}

// runChild is a program that a test starts.
func runChild(kind string) {
	time.AfterFunc(time.Minute, func() { os.Exit(8) }) // even if the test was killed
	switch kind {
	case "arguments": // the arguments that other users see, then the token
		cmdline, _ := os.ReadFile("/proc/self/cmdline")
		fmt.Println(strings.Join(strings.Split(strings.TrimRight(string(cmdline), "\x00"), "\x00")[1:], " "), os.Getenv(tokenarg.MovedEnv))
	case "serve": // a node that stops slowly
		serveDown(os.Args[1])
	case "command": // a command in its own process
		os.Exit(dispatch())
	}
	os.Exit(0)
}

// A result is the result of a command.
type result struct {
	out, err string
	code     int
}

// ovndCommand runs a command without input.
func ovndCommand(t *testing.T, args ...string) result {
	t.Helper()
	return ovndWithInput(t, "", args...)
}

func ovndWithInput(t *testing.T, input string, args ...string) result {
	t.Helper()
	var out, errs bytes.Buffer
	code := program(newRootCommand).execute(t.Context(), &cli.CLI{In: strings.NewReader(input), Out: &out, Err: &errs}, args)
	return result{out.String(), errs.String(), code}
}

func (r result) want(t *testing.T, out, errs string, code int) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit code %d, want %d", r.code, code)
	}
	diff(t, "stdout", r.out, out)
	diff(t, "stderr", r.err, errs)
}

func diff(t *testing.T, what, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("%s:\n%s\nwant:\n%s", what, got, want)
	}
}

// testdata reads a file of reference output.
func testdata(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// A fakeNode answers API calls on a unix socket with responses from the test.
type fakeNode struct {
	host    string // to pass to --host
	mu      sync.Mutex
	answers map[string]answer // by "GET /networks", without version and query
	calls   []call
}

type answer struct {
	status int // 0: 200
	body   any // strings are sent unchanged; a hijacked takes over the connection
}

// A call is a request that the node has received.
type call struct {
	method, path, query string
	body                string
}

func (c call) String() string { return c.method + " " + c.path }

func newFakeNode(t *testing.T) *fakeNode {
	t.Helper()
	return newFakeNodeAt(t, filepath.Join(shortDir(t), "ovnd.sock"))
}

// shortDir returns a directory for sockets. The paths of t.TempDir are too long for them.
func shortDir(t *testing.T) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "ovnd-cmd-") //nolint:usetesting // see above
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { os.RemoveAll(dir) })
	return dir
}

func newFakeNodeAt(t *testing.T, socket string) *fakeNode {
	t.Helper()
	n := &fakeNode{host: "unix://" + socket, answers: make(map[string]answer)}
	listener, err := net.Listen("unix", socket)
	if err != nil {
		t.Fatal(err)
	}
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: n}}
	server.Start()
	t.Cleanup(server.Close)
	return n
}

func (n *fakeNode) on(call string, status int, body any) {
	n.answers[call] = answer{status, body}
}

var apiVersion = regexp.MustCompile(`^/v[0-9.]+/`)

func (n *fakeNode) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	body, _ := io.ReadAll(r.Body)
	c := call{r.Method, apiVersion.ReplaceAllString(r.URL.Path, "/"), r.URL.Query().Encode(), strings.TrimSpace(string(body))}
	if c.path == "/_ping" {
		w.Header().Set("Api-Version", "1.51")
		return
	}
	n.mu.Lock()
	n.calls = append(n.calls, c)
	a, ok := n.answers[c.String()]
	n.mu.Unlock()
	if !ok {
		a = answer{http.StatusNotFound, message("no answer for " + c.String())}
	}
	if a.status == 0 {
		a.status = http.StatusOK
	}
	if h, ok := a.body.(hijacked); ok {
		h.serve(w)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(a.status)
	if s, ok := a.body.(string); ok {
		_, _ = io.WriteString(w, s)
	} else if a.body != nil {
		_ = json.NewEncoder(w).Encode(a.body)
	}
}

// A hijacked is the data to send on a connection that was taken over.
type hijacked string

func (h hijacked) serve(w http.ResponseWriter) {
	conn, _, err := w.(http.Hijacker).Hijack()
	if err != nil {
		panic(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "HTTP/1.1 101 UPGRADED\r\nContent-Type: application/vnd.docker.multiplexed-stream\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"+string(h))
}

func message(text string) map[string]string { return map[string]string{"message": text} }

// run runs a command against the node.
func (n *fakeNode) run(t *testing.T, args ...string) result {
	t.Helper()
	return ovndCommand(t, append([]string{"--host", n.host}, args...)...)
}

// last returns the last call of a kind.
func (n *fakeNode) last(t *testing.T, kind string) call {
	t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range slices.Backward(n.calls) {
		if c.String() == kind {
			return c
		}
	}
	t.Fatalf("the node got no %s but %v", kind, n.calls)
	return call{}
}

// wantBody compares JSON values.
func (c call) wantBody(t *testing.T, want string) {
	t.Helper()
	var got, expected any
	if err := json.Unmarshal([]byte(c.body), &got); err != nil {
		t.Fatalf("%s: body %q: %v", c, c.body, err)
	}
	if err := json.Unmarshal([]byte(want), &expected); err != nil {
		t.Fatal(err)
	}
	if g, w := fmt.Sprint(got), fmt.Sprint(expected); g != w {
		t.Errorf("%s: body\n%s\nwant\n%s", c, g, w)
	}
}
