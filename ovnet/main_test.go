package ovnet_test

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/ovnet"
)

// Most tests and all examples need a manager. TestOvnet in node/e2e starts one, and runs this
// package's tests beside it with its ovnd in programEnv. The swarm has:
//
//	network front  services web (3 tasks), moving (1 task) and idle (none)
//	network back   service db (2 tasks, whose echo ports are 71 and 72)
//
// All tasks run ovnd/whoami.
const programEnv = "OVNET_TEST_OVND"

const managerAddr = "127.0.0.2:2377"

// patience is far longer than necessary, because a busy machine may not run a process for seconds.
const patience = 30 * time.Second

func TestMain(m *testing.M) {
	if os.Getenv(programEnv) == "" {
		_ = flag.Set("test.skip", "^Example")
	} else {
		_, token := invite("front")
		os.Setenv("OVND_JOIN_TOKEN", token)
	}
	_ = flag.Set("test.parallel", "16") // the tests mostly wait
	goleak.VerifyTestMain(m)
}

// ovnd runs a command on the manager.
func ovnd(args ...string) string {
	var stderr strings.Builder
	cmd := exec.Command(os.Getenv(programEnv), args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		panic(fmt.Sprintf("ovnd %s: %v: %s", args, err, &stderr))
	}
	return strings.TrimSpace(string(out))
}

// invite creates an invitation to the networks.
func invite(networks ...string) (name, token string) {
	name = "i" + strings.ToLower(rand.Text()[:8])
	args := []string{"invite", "create", "-q", name}
	for _, network := range networks {
		args = append(args, "--network", network)
	}
	return name, ovnd(args...)
}

func needsManager(t *testing.T) {
	t.Helper()
	if os.Getenv(programEnv) == "" {
		t.Skip("TestOvnet in node/e2e runs this test, with a manager")
	}
}

func parallelWithManager(t *testing.T) {
	t.Helper()
	needsManager(t)
	t.Parallel()
}

// join returns a guest that ends with the test. Its default invitation is to the network front.
func join(t *testing.T, cfg ovnet.Config) *ovnet.Net {
	t.Helper()
	if cfg.Token == "" && cfg.Dir == "" {
		cfg.Token = os.Getenv("OVND_JOIN_TOKEN")
	}
	n, err := ovnet.Join(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return n
}

// dial returns a connection that ends with the test.
func dial(t *testing.T, n *ovnet.Net, network, addr string) net.Conn {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	c, err := n.DialContext(ctx, network, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(patience))
	return c
}

// listen listens on one guest, and waits until another one knows the name.
func listen(t *testing.T, server, client *ovnet.Net, addr string) net.Listener {
	t.Helper()
	l, err := server.Listen("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	name, _, _ := net.SplitHostPort(addr)
	eventually.Within(patience).NoError(t, name+" resolves", func() error {
		_, err := client.Resolver().LookupHost(t.Context(), name)
		return err
	})
	return l
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// second returns the error of a call.
func second[T any](_ T, err error) error { return err }

func read(c net.Conn) error { return second(c.Read(make([]byte, 1))) }

// expect fails unless err is a *net.OpError that matches want.
func expect(t *testing.T, what string, err, want error) {
	t.Helper()
	if _, ok := errors.AsType[*net.OpError](err); !ok || !errors.Is(err, want) {
		t.Errorf("%s: error %v, want a *net.OpError with %v", what, err, want)
	}
}

// expectText fails unless err mentions want.
func expectText(t *testing.T, what string, err error, want string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("%s: error %v, want one with %q", what, err, want)
	}
}

// notFound returns nil if err says that a name does not exist.
func notFound(err error) error {
	if dns, ok := errors.AsType[*net.DNSError](err); ok && dns.IsNotFound {
		return nil
	}
	return fmt.Errorf("error %v, want a *net.DNSError with IsNotFound", err)
}
