package e2e

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestClientAddressWays has the other devices and paths of a task with ovnd.client-address=keep.
func TestClientAddressWays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	for name, create := range map[string]func(*testing.T) *clientSwarm{
		"default route on the overlay": func(t *testing.T) *clientSwarm {
			s := newClientSwarm(t, site{})
			s.front.must("network", "create", "--opt", "ovnd.default-route=true", "exit")
			s.front.serve("echo", s.echoArgs("back", "--network=exit", "--label", keepLabel)...)
			return s
		},
		"TAP":  func(t *testing.T) *clientSwarm { return newClientSwarm(t, site{}).serveImage() },
		"veth": func(t *testing.T) *clientSwarm { return newClientSwarm(t, site{}, noTUN...).serveImage() },
		"encrypted ingress": func(t *testing.T) *clientSwarm {
			s := newClientSwarm(t, site{})
			s.front.wantResult(s.front.runWith(strings.NewReader("y\n"), "network", "rm", "ingress"), 0)
			s.front.waitSucceeds("network", "create", "--ingress", "--opt", "encrypted", "ingress")
			s.front.serve("echo", s.echoArgs("back", "--label", keepLabel)...)
			return s
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := create(t)
			s.checkData(front4, back4, front6, back6)
			s.testUpgrade()
			s.testPathNarrows()
		})
	}
}

// serveImage runs the service echo from an image, which gives it Ethernet devices.
func (s *clientSwarm) serveImage() *clientSwarm {
	l, image := newLayer(s.t), filepath.Join(s.t.TempDir(), "echo.tar")
	l.libraries(testProgram(s.t))
	l.text("echo", "", 0o755)
	l.save(image, runtime.GOARCH, map[string]v1.Config{"echo:latest": {Entrypoint: []string{"/echo", "client-echo"}}})
	s.front.must("image", "load", "-i", image)
	args := s.echoArgs("back", "--network=net", "--label", keepLabel, "--mount=type=bind,dst=/echo,src="+testProgram(s.t))
	s.front.serve("echo", append(args[:slices.Index(args, "host")], "echo")...)
	return s
}

// testPathNarrows: the task learns of a smaller MTU while its connections are open.
func (s *clientSwarm) testPathNarrows() {
	open4, open6 := s.open(s.client, "tcp", front4), s.open(s.client, "tcp", front6)
	for _, name := range []string{"front", "back", "client"} {
		nl := s.host(name).Netlink()
		line, err := nl.LinkByName("eth0")
		s.check(err)
		s.check(nl.LinkSetMTU(line, 1400))
	}
	s.check(errors.Join(open4.echoToEnd(nil, 1<<20), open6.echoToEnd(nil, 1<<20)))
}

// testUpgrade: connections via another node outlive an upgrade of the task's node, and those via that node are reset.
func (s *clientSwarm) testUpgrade() {
	far4, far6, near := s.open(s.client, "tcp", front4), s.open(s.client, "tcp", front6), s.open(s.client, "tcp", back6)
	s.back.upgrade()
	s.check(errors.Join(far4.echoToEnd(nil, 100_000), far6.echoToEnd(nil, 100_000)))
	if near.echoToEnd(nil, 1) == nil {
		s.t.Error("a connection has outlived its proxy")
	}
	s.waitSeen(s.client, "", bothFamiliesPort, front4, back4)
}

// TestClientAddressBehindNAT has the task, and then the node that is asked, behind NAT. That path is narrower too.
func TestClientAddressBehindNAT(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{lan: "172.30.0", ipv6: true, nat: lab.NAT{Forward: []uint16{7200}, Server: netip.MustParseAddr("172.30.0.2")}})
	newNode(t, s.host("third"), "third", "").up(s.front.joinArgs("--hostname=third", "--publish-addr=0.0.0.0")...)
	s.front.serve("echo", s.echoArgs("third", "--network=net", "--label", keepLabel)...)
	for _, balance := range []string{"client", "local"} {
		s.label("ovnd.balance=" + balance)
		s.checkData(front4, back6, third4)
	}
	s.front.must("service", "update", "-q", "--constraint-rm=node.hostname==third", "--constraint-add=node.hostname==back", "echo")
	s.checkData(third4)
}

// TestClientAddressIsNamedAlike asks rules, the flow log and capture. Then it brings a crowd, and ends the task.
func TestClientAddressIsNamedAlike(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	s.front.serve("echo", s.echoArgs("back", "--network=net", "--label", keepLabel)...)
	stranger := meshClient{inside: s.host("third").Do}
	s.waitSeen(stranger, "", bothFamiliesPort, front4, back4)
	open := s.open(s.client, "tcp", front4)
	s.label("ovnd.allow." + bothFamiliesPort + "=" + client4 + ",10.10.0.0/24")
	s.waitRefused(stranger, front4, back4)
	s.host("third").Addr("eth0", clientInSubnet+"/32")
	s.host("front").Route(clientInSubnet+"/32", "eth0", netip.MustParseAddr(third4))
	s.waitRefused(stranger.from(clientInSubnet+":0"), front4)
	s.check(open.echoToEnd(nil, 1000))
	s.checkData(front4, back4)

	s.waitCaptured(s.front, "ingress", "for client "+client4+":")
	s.waitCaptured(s.back, "echo", client4+" to ", " to "+client4)
	eventually.NoError(t, "the flow log has only the clients", func() error {
		got := s.front.must("flows", "--format", "{{.From}} {{.To}} {{.Verdict}}")
		for row := range strings.Lines(got) {
			if from := strings.Fields(row)[0]; from != client4 && from != third4 && from != clientInSubnet {
				t.Fatalf("it has %s", row)
			}
		}
		if !strings.Contains(got, client4+" echo ok") || !strings.Contains(got, third4+" echo denied") {
			return errors.New(got)
		}
		return nil
	})

	var crowd errgroup.Group
	crowd.SetLimit(16)
	for i := range 12_000 { // more closed connections than the task's node remembers
		crowd.Go(func() error {
			return s.client.from(hostPort(client4, 10_000+i)).expectSeen(wayProtocols[i%2], echoAt(front4), "")
		})
	}
	s.check(crowd.Wait())

	open = s.open(s.client, "tcp", front4)
	s.front.must("service", "scale", "-d", "echo=0")
	_ = open.SetDeadline(time.Now().Add(exchangePatience))
	if _, err := open.rest.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the client does not notice the end of its task: %v", err)
	}
}

// TestClientAddressInTimeWait asks two nodes in turn from one port. The task still has the last connection in TIME-WAIT,
// so the balancer repeats its SYN many times, and the last copies leave after the handshake.
func TestClientAddressInTimeWait(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	newNode(t, s.host("third"), "third", third4).up(s.front.joinArgs()...)
	s.front.serve("web", "-p", "8080:80", "--label", keepLabel, "--constraint=node.hostname==back", "ovnd/whoami")
	get := func(node string) error {
		var c net.Conn
		eventually.NoError(t, "the client's port is free", func() (err error) {
			c, err = s.client.from(client4+":5555").dial("tcp", node+":8080")
			return err
		})
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(dialPatience))
		_, _ = io.WriteString(c, "GET / HTTP/1.0\r\n\r\n") // the read fails too
		if page, err := io.ReadAll(c); !strings.Contains(string(page), "client: "+client4+":") {
			return fmt.Errorf("via %s: %q: %w", node, page, err)
		}
		return nil
	}
	eventually.NoError(t, "both nodes answer", func() error { return errors.Join(get(front4), get(third4)) })
	for range 500 {
		s.check(errors.Join(get(front4), get(third4)))
	}
}

// waitCaptured connects until the comments of a capture have some texts.
func (s *clientSwarm) waitCaptured(n *node, target string, texts ...string) {
	file := filepath.Join(n.stateDir, "clients.pcapng")
	capture := n.attend(n.command(s.t.Context(), "capture", "--write", file, target))
	eventually.NoError(s.t, "the capture on "+n.name+" names the client", func() error {
		err := s.client.expectSeen("tcp", echoAt(front4), "")
		data, _ := os.ReadFile(file)
		for _, text := range texts {
			if !strings.Contains(string(data), text) {
				return fmt.Errorf("it lacks %q", text)
			}
		}
		return err
	})
	s.check(capture.process.Signal(syscall.SIGINT))
}

// TestProxyProtocolWithoutTUN has the servers that cannot be shown an address.
func TestProxyProtocolWithoutTUN(t *testing.T) {
	tier.Full(t)
	needsOrdinaryUser(t, "its sidecar must not be allowed to add devices")
	t.Parallel()
	s := newClientSwarm(t, site{}, noTUN...)
	create := func(args ...string) result {
		return s.front.run(append([]string{"service", "create", "-d", "--name=echo", "--network=net", "--label", keepLabel}, args...)...)
	}
	s.front.waitPrints("Ready\nReady", "node", "ls", "--format", "{{.Status}}")
	s.front.wantResult(create(s.echoArgs("back", "-p", "mode=host,published=7400,target="+bothFamiliesPort)...), 0, "no effect on tasks on node back")
	s.label(proxyLabel)
	s.waitHeader(s.client, "", echoAt(front4), echoAt(back6), back4+":7400")
	s.front.waitHealthy()
	s.front.must("service", "rm", "echo")

	s.front.wantResult(create("--sidecar", "-p", "7500:"+bothFamiliesPort), 0, "no effect on sidecars")
	app := exec.Command(testProgram(t), "client-echo")
	app.Env = append(os.Environ(), agentEnv+"=1")
	s.host("third").Start(app)
	token := s.front.must("invite", "create", "-q", "pods", "--network", "net", "--service", "echo")
	newNode(t, s.host("third"), "pod", "").start("up", "--foreground", "--ephemeral", "--hostname", "pod", "--join", token, "--service", "echo")
	s.label(proxyLabel)
	s.waitHeader(s.client, "", front4+":7500", back4+":7500")

	guest := newNode(t, s.host("client"), "laptop", "")
	guest.start("up", "--foreground", "--hostname", "laptop", "--join", s.front.must("invite", "create", "-q", "team", "--network", "net"))
	guest.waitReady()
	guest.refuses("expects the PROXY protocol", "nc", "--network", "net", "echo", bothFamiliesPort)
}

// TestProxyProtocolUnderTest: the ports at the command's localhost send the header too.
func TestProxyProtocolUnderTest(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	n := newNode(t, lab.New(t).Host("ci"), "t", "")
	n.env = []string{"TMPDIR=" + n.home(), "XDG_CACHE_HOME="}
	const file = `services: {echo: {image: ovnd/whoami, ports: ["7007:7"], deploy: {labels: [` + proxyLabel + `]}}}`
	const script = `exec 3<>/dev/tcp/127.0.0.1/7007 && echo hello >&3 && timeout 20 head -n 5 <&3`
	n.wantResult(n.runWith(strings.NewReader(file), "test", "-c", "-", "--", lab.Program(t, "bash"), "-c", script), 0, "^QUIT$")
}
