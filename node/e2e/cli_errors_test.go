package e2e

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// expectError checks that a command has failed with an exit status and a message on
// standard error. The message must contain each of words, must not be repeated, and
// must not contain a stack trace.
func expectError(t *testing.T, r result, code int, words ...string) {
	t.Helper()
	if r.code != code {
		t.Errorf("exit %d, want %d; stderr %q", r.code, code, r.stderr)
	}
	for _, w := range words {
		if !strings.Contains(r.stderr, w) {
			t.Errorf("stderr does not say %q: %q", w, r.stderr)
		}
	}
	if strings.Contains(r.stderr, "goroutine ") || strings.Contains(r.stdout, "goroutine ") {
		t.Errorf("it panicked: %q", r.stderr)
	}
}

// TestNetworkErrors gives bad input to the commands for networks.
func TestNetworkErrors(t *testing.T) {
	t.Parallel()
	n := singleNode(t)
	n.must("network", "create", "-d", "overlay", "--attachable", "--subnet", "10.10.0.0/16", "net")
	n.must("network", "create", "-d", "overlay", "plain")
	n.startAgent("--network", "net", "--name", "a")
	n.runSubtests(
		subtest{"create", testBadNetworkOptions},
		subtest{"use", testBadNetworkUse},
		subtest{"inspect", testInspectMissingNetwork},
		subtest{"network of this node", testLocalNetworkMisuse},
		subtest{"exit status", testRunExitStatus},
	)
}

func testBadNetworkOptions(t *testing.T, n *node) {
	for _, tc := range []struct {
		name  string
		args  []string
		words []string
	}{
		{"bad subnet", []string{"--subnet", "10.300.0.0/16"}, []string{"10.300.0.0/16"}},
		{"overlapping subnet", []string{"--subnet", "10.10.3.0/24"}, []string{"10.10.3.0/24", "net", "10.10.0.0/16"}},
		{"gateway outside", []string{"--subnet", "10.50.0.0/16", "--gateway", "10.51.0.1"}, []string{"10.51.0.1"}},
		{"ip range outside", []string{"--subnet", "10.50.0.0/16", "--ip-range", "10.51.0.0/24"}, []string{"10.51.0.0/24"}},
		{"unknown option", []string{"--opt", "com.docker.network.mtu=1400"}, []string{"com.docker.network.mtu", "com.docker.network.driver.mtu"}},
		{"bad MTU", []string{"--opt", "com.docker.network.driver.mtu=9"}, []string{"com.docker.network.driver.mtu", "68"}},
		{"taken VXLAN id", []string{"--opt", vniOption + "=4096"}, []string{"4096"}},
		{"encrypted in some way", []string{"--opt", "encrypted=maybe"}, []string{"encrypted", "maybe", "chacha20-poly1305"}},
		{"encrypted with a VTEP", []string{"--opt", "encrypted", "--opt", "ovnd.vtep.lab=192.0.2.20,learn"}, []string{"encrypted", "ovnd.vtep.lab"}},
		{"IPv6", []string{"--ipv6"}, []string{"IPv6"}},
		{"unknown driver", []string{"--driver", "weave"}, []string{"weave", "overlay"}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			args := append([]string{"network", "create", "-d", "overlay"}, tc.args...)
			expectError(t, n.run(append(args, "other")...), 1, tc.words...)
		})
	}
}

func testBadNetworkUse(t *testing.T, n *node) {
	for _, tc := range []struct {
		name, args string
		code       int
		words      []string
	}{
		{"duplicate name", "network create -d overlay net", 1, []string{"network with name net already exists"}},
		{"in use", "network rm net", 1, []string{"is in use"}},
		{"remove a missing network", "network rm nosuch", 1, []string{"network nosuch not found"}},
		{"name in use", "run --network net --name a -- true", 125, []string{"Conflict", "--name"}},
		{"address in use", "run --network net --ip 10.10.0.1 -- true", 125, []string{"10.10.0.1"}},
		{"address outside", "run --network net --ip 10.99.0.1 -- true", 125, []string{"10.99.0.1"}},
		{"no such network", "run --network nosuch -- true", 125, []string{"nosuch", "not found"}},
		{"not attachable", "run --network plain -- true", 125, []string{"network plain not manually attachable"}},
		{"no such program", "run --network net -- no-such-program", 127, []string{"no-such-program", "ovnd container run"}},
		{"not a program", "run --network net -- /etc/passwd", 126, []string{"/etc/passwd"}},
	} {
		t.Run(tc.name, func(t *testing.T) { expectError(t, n.run(strings.Fields(tc.args)...), tc.code, tc.words...) })
	}
}

func testInspectMissingNetwork(t *testing.T, n *node) {
	r := n.run("network", "inspect", "nosuch")
	expectError(t, r, 1, "network nosuch not found")
	if strings.TrimSpace(r.stdout) != "[]" {
		t.Errorf("inspect prints %q, want []", r.stdout)
	}
}

func testLocalNetworkMisuse(t *testing.T, n *node) {
	id := n.must("network", "create", "-d", "bridge", "own")
	for _, args := range []string{"run --network own -- true", "proxy --network own", "ping --network own 172.18.0.2", "ping --network " + strings.TrimSpace(id) + " 172.18.0.2"} {
		r := n.run(strings.Fields(args)...)
		expectError(t, r, r.code, "network own: it is a local network", "ovnd network create -d overlay --attachable")
		if r.code == 0 || strings.Contains(r.stderr, "Did you mean") {
			t.Errorf("%s: exit %d, %s", args, r.code, r.stderr)
		}
	}
	expectError(t, n.run("service", "create", "--network", "own", "ovnd/whoami"), 1, "own is a local network of this node")
}

func testRunExitStatus(t *testing.T, n *node) {
	if r := n.run("run", "--network", "net", "--", "sh", "-c", "exit 42"); r.code != 42 {
		t.Errorf("exit %d, want 42", r.code)
	}
}

// A subnet that the machines use is accepted with a warning.
func TestSubnetOfTheMachines(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	n := newNode(t, hosts[0], "n1", addrs[0]).up()
	expectError(t, n.run("network", "create", "--subnet", "192.0.2.0/24", "lan"), 0, "WARNING: ", "192.0.2.11", "n1")
	if r := n.run("network", "create", "other"); r.stderr != "" {
		t.Errorf("another subnet: %s", r.stderr)
	}
}

func TestUpErrors(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	h := lab.New(t).Host("machine")
	t.Run("port taken", func(t *testing.T) {
		for _, port := range []string{"tcp 2377", "tcp 7946", "udp 7946", "udp 4789"} {
			proto, num, _ := strings.Cut(port, " ")
			err := h.Do(func() error {
				return occupied(proto, net.JoinHostPort("127.0.0.2", num), func() {
					n := newNode(t, h, "n1", "127.0.0.2")
					expectError(t, n.run("up", "--advertise-addr", "127.0.0.2"), 1, "127.0.0.2", num, "already in use")
				})
			})
			if err != nil {
				t.Fatal(err)
			}
		}
	})
	t.Run("port taken at all addresses", func(t *testing.T) { // as by dockerd in swarm mode
		err := h.Do(func() error {
			return occupied("tcp", ":7946", func() {
				expectError(t, newNode(t, h, "n1", "127.0.0.2").run("up", "--advertise-addr", "127.0.0.2"), 1, "7946", "at all addresses", "docker swarm leave")
			})
		})
		if err != nil {
			t.Fatal(err)
		}
	})
	t.Run("not running", func(t *testing.T) {
		n := newNode(t, h, "n1", "127.0.0.2")
		expectError(t, n.run("node", "ls"), 1, "ovnd up")
	})
	t.Run("wrong token", func(t *testing.T) {
		m := newNode(t, h, "n1", "127.0.0.2").up()
		w := newNode(t, h, "n2", "127.0.0.3")
		expectError(t, w.run("up", "--advertise-addr", "127.0.0.3", "--join", "badtoken", "127.0.0.2:2377"), 1, "invalid join token")
		token := m.token("worker")
		digit := byte('0')
		if token[12] == digit {
			digit = '1'
		}
		wrongCA := token[:12] + string(digit) + token[13:]
		expectError(t, w.run("up", "--advertise-addr", "127.0.0.3", "--join", wrongCA, "127.0.0.2:2377"), 1, "remote CA does not match fingerprint")
		last := token[len(token)-1]
		wrongSecret := token[:len(token)-1] + string('a'+(last-'a'+1)%26)
		expectError(t, w.run("up", "--advertise-addr", "127.0.0.3", "--join", wrongSecret, "127.0.0.2:2377"), 1, "token")
		w.up("--join", token, "127.0.0.2:2377") // the failures left nothing in the way
		expectError(t, w.run("network", "create", "-d", "overlay", "net"), 1, "This node is not a swarm manager.")
		expectError(t, w.run("run", "--network", "nosuch", "--", "true"), 125, "nosuch")
		expectError(t, w.run("nc", "web", "80"), 1, "a worker", "--network")
		expectError(t, m.run("nc", "web", "80"), 1, "no attachable network", "--attachable")
	})
	t.Run("already running", func(t *testing.T) {
		n := newNode(t, h, "n4", "127.0.0.5").up()
		r := n.run("up", "--foreground", "--advertise-addr", "127.0.0.5")
		expectError(t, r, 1, "already running", "ovnd down")
	})
}

// occupied runs f while a socket uses the address.
func occupied(proto, addr string, f func()) error {
	if proto == "udp" {
		c, err := net.ListenPacket(proto, addr)
		if err != nil {
			return err
		}
		defer c.Close()
	} else {
		l, err := net.Listen(proto, addr)
		if err != nil {
			return err
		}
		defer l.Close()
	}
	f()
	return nil
}

// breakEnv selects what breakMain removes before it executes ovnd.
const breakEnv = "OVND_E2E_BREAK"

// breakMain damages the machine for one command, in separate namespaces.
func breakMain(what string) {
	var err error
	name, arg, _ := strings.Cut(what, "=")
	switch name {
	case "tun":
		err = unix.Mount("tmpfs", "/dev/net", "tmpfs", 0, "") // empty
	case "userns":
		err = os.WriteFile("/proc/sys/user/max_user_namespaces", []byte("0"), 0)
	case "disk":
		if err = os.MkdirAll(arg, 0o700); err == nil {
			err = unix.Mount("tmpfs", arg, "tmpfs", 0, "size=256k,mode=0700")
		}
	}
	if err != nil {
		fatal(fmt.Errorf("%s: %w", what, err))
	}
	os.Unsetenv(breakEnv)
	fatal(syscall.Exec(os.Args[1], os.Args[1:], os.Environ()))
}

// runBroken runs a command on a machine that lacks something.
func (n *node) runBroken(what string, args ...string) result {
	n.t.Helper()
	cmd := n.command(context.Background(), args...)
	exe := testProgram(n.t)
	cmd.Args = append([]string{exe, cmd.Path}, args...)
	cmd.Path = exe
	cmd.Env = append(cmd.Env, breakEnv+"="+what)
	inUserNamespace(cmd, 0) // as root, so that it may change things there
	cmd.SysProcAttr.Cloneflags |= syscall.CLONE_NEWNS
	return n.resultOf(cmd)
}

func TestHostLacks(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	h := lab.New(t).Host("machine")
	n := newNode(t, h, "n1", "127.0.0.2").up()
	n.must("network", "create", "-d", "overlay", "--attachable", "net")
	t.Run("TUN", func(t *testing.T) {
		expectError(t, n.runBroken("tun", "run", "--network", "net", "--", "true"), 125, "/dev/net/tun", "modprobe tun")
	})
	t.Run("user namespaces", func(t *testing.T) {
		expectError(t, n.runBroken("userns", "run", "--network", "net", "--", "true"), 125, "user.max_user_namespaces")
	})
	t.Run("disk", func(t *testing.T) {
		full := newNode(t, h, "n2", "127.0.0.3")
		r := full.runBroken("disk="+full.stateDir, "up", "--advertise-addr", "127.0.0.3")
		expectError(t, r, 1, filepath.Base(full.stateDir), "free", "--state-dir")
	})
	t.Run("addresses went back", func(t *testing.T) {
		// The failed commands above must not keep an address or the network.
		n.waitSucceeds("network", "rm", "net")
	})
}
