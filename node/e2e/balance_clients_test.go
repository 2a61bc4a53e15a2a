package e2e

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/lab"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

const (
	keepLabel, proxyLabel = "ovnd.client-address=keep", "ovnd.client-address=proxy-protocol"

	front4, back4, third4, client4 = "192.168.7.1", "192.168.7.2", "192.168.7.3", "192.168.7.4"
	front6, back6, client6         = "2001:db8::1", "2001:db8::2", "2001:db8::4"
)

// A clientSwarm has the manager front, the worker back, a third machine, and a client outside.
type clientSwarm struct {
	t           *testing.T
	net         *internet
	front, back *node
	client      meshClient
}

// newClientMachines returns a clientSwarm without nodes.
func newClientMachines(t *testing.T, third site) *clientSwarm {
	third.name = "third"
	s := &clientSwarm{t: t, net: newInternet(t, "192.168.7", site{name: "front", ipv6: true}, site{name: "back", ipv6: true}, third, site{name: "client", ipv6: true})}
	for _, m := range s.net.machines {
		m.host.Sysctl("net.ipv4.conf.all.arp_ignore", "1") // both lines are on one Ethernet
	}
	s.client = meshClient{inside: s.host("client").Do}
	return s
}

func newClientSwarm(t *testing.T, third site, backArgs ...string) *clientSwarm {
	s := newClientMachines(t, third)
	s.front = newNode(t, s.host("front"), "front", front4).up().tolerateAbsence()
	s.back = newNode(t, s.host("back"), "back", back4).upInBackground(ovndPath, s.front.joinArgs(backArgs...)...)
	s.front.must("network", "create", "--attachable", "--subnet", "10.10.0.0/24", "net")
	return s
}

func (s *clientSwarm) host(name string) *lab.Host { return s.net.machines[name].host }

// echoArgs returns the end of the command that creates the service echo on a node.
func (s *clientSwarm) echoArgs(node string, args ...string) []string {
	for _, port := range []string{bothFamiliesPort, onlyIPv4Port, overlayOnlyPort} {
		args = append(args, "-p", port+":"+port, "-p", port+":"+port+"/udp")
	}
	return append(args, "--constraint=node.hostname=="+node, "--env", agentEnv+"=1", "host", testProgram(s.t), "client-echo")
}

func (s *clientSwarm) label(label string) result {
	r := s.front.run("service", "update", "-d", "--label-add", label, "echo")
	s.front.wantResult(r, 0)
	return r
}

func (s *clientSwarm) check(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

// waitSeen waits until a client of a port of some nodes is seen at an address. "" stands for its own.
func (s *clientSwarm) waitSeen(c meshClient, addr, port string, nodes ...string) {
	s.t.Helper()
	for _, node := range nodes {
		for _, proto := range wayProtocols {
			eventually.NoError(s.t, "the task sees its client", func() error { return c.expectSeen(proto, net.JoinHostPort(node, port), addr) })
		}
	}
}

// waitSeesNode waits until the clients of a node have its address on the ingress network.
func (s *clientSwarm) waitSeesNode(node string) {
	s.t.Helper()
	for _, proto := range wayProtocols {
		eventually.NoError(s.t, "the task sees a node", func() error {
			f, err := s.client.open(proto, echoAt(node))
			if err == nil && (f.Close() != nil || !strings.HasPrefix(f.seen.String(), "10.0.0.")) {
				err = fmt.Errorf("it sees %s", f.seen)
			}
			return err
		})
	}
}

func echoAt(host string) string { return net.JoinHostPort(host, bothFamiliesPort) }

func (s *clientSwarm) open(c meshClient, proto, host string) seenFlow {
	s.t.Helper()
	f, err := c.open(proto, echoAt(host))
	s.check(err)
	s.t.Cleanup(func() { f.Close() })
	return f
}

// checkData sends datagrams of all sizes and a stream via some nodes.
func (s *clientSwarm) checkData(nodes ...string) {
	s.t.Helper()
	s.waitSeen(s.client, "", bothFamiliesPort, nodes...)
	for _, node := range nodes {
		s.check(s.open(s.client, "tcp", node).echoToEnd(nil, 3<<20))
		sizes := append(datagramSizes(), 1376, 1377, 1388, 1389) // the largest that have room for the options
		s.check(checkFlow(func() (net.Conn, error) { return s.client.dial("udp", echoAt(node)) }, sizes, maxDatagram))
	}
}

// TestClientAddress changes the label of one running task.
func TestClientAddress(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	s.front.serve("echo", s.echoArgs("back", "--network=net", "--label=ovnd.vip=proxy",
		"-p", "mode=host,published=7400,target=7200", "-p", "mode=host,published=7400,target=7200,protocol=udp", "--sysctl=net.ipv4.conf.all.rp_filter=1")...)
	task := s.front.must("service", "ps", "-q", "echo")
	s.waitSeen(s.client, "", bothFamiliesPort, front4)
	s.expectSealedMesh(s.front, s.back)
	s.label("ovnd.client-address=node")
	s.waitSeesNode(front4)
	before := s.open(s.client, "tcp", front4)
	s.front.refuses("want keep, proxy-protocol or node", "service", "update", "--label-add", "ovnd.client-address=yes", "echo")

	s.label(keepLabel)
	s.checkData(front4, back4, front6, back6)
	s.check(before.echoToEnd(nil, 1000))
	s.waitSeen(s.client, "", overlayOnlyPort, front4, back4)
	for _, n := range []*node{s.front, s.back} {
		s.waitSeen(meshClient{inside: n.host.Do}, loopbackStandIn, bothFamiliesPort, "127.0.0.1", "::1")
	}
	s.waitSeen(s.client, standInOf(client6), onlyIPv4Port, front6, back6)
	s.back.waitHealthy()
	s.testOnePortForTwoNodes()
	s.testClientInSubnet()
	neighbour := s.startNeighbourOn(s.front)
	s.testForgedOption(neighbour)

	kept := s.open(s.client, "tcp", front4)
	s.testProxyProtocol(neighbour)
	s.front.refuses("could claim any address", "service", "update", "--label-add", "ovnd.client-address=node", "echo")
	s.check(kept.echoToEnd(nil, 1000))
	s.front.waitPrints(task, "service", "ps", "-q", "echo")
}

// testOnePortForTwoNodes: each answer returns via the node that was asked.
func (s *clientSwarm) testOnePortForTwoNodes() {
	c := s.client.from("[" + client6 + "]:5555")
	first, second := s.open(c, "tcp", front6), s.open(c, "tcp", back6)
	s.check(errors.Join(first.echoToEnd(nil, 1000), second.echoToEnd(nil, 1000)))
	s.waitSeen(s.client.from(client4+":5555"), "", bothFamiliesPort, front4, back4)

	for _, port := range []string{bothFamiliesPort, "7400"} { // host mode takes over from the mesh
		s.waitSeen(s.client.from("["+client6+"]:5556"), "", port, back6)
	}

	asked := []seenFlow{s.open(c, "udp", front6), s.open(c, "udp", back6)}
	var answers errgroup.Group
	for _, f := range asked {
		answers.Go(func() error {
			seen, err := roundTrip(f, []byte(lateQuestion), dialPatience)
			if !strings.Contains(string(seen), client6) {
				return fmt.Errorf("via %s the server sees %q: %w", f.RemoteAddr(), seen, err)
			}
			return nil
		})
	}
	s.check(answers.Wait())
}

const clientInSubnet = "10.10.0.77"

var itsStandIn = standInOf(clientInSubnet)

// testClientInSubnet: an outside client does not become a neighbour of the task.
func (s *clientSwarm) testClientInSubnet() {
	s.host("client").Addr("eth0", clientInSubnet+"/32")
	for _, name := range []string{"front", "back"} {
		s.host(name).Route(clientInSubnet+"/32", "eth0", netip.MustParseAddr(client4))
	}
	s.waitSeen(s.client.from(clientInSubnet+":0"), itsStandIn, bothFamiliesPort, front4, back4)
	s.waitWarns(s.back, "on node back sees the client "+clientInSubnet+" as "+itsStandIn)
}

func (s *clientSwarm) waitWarns(n *node, text string) {
	s.t.Helper()
	eventually.NoError(s.t, n.name+" warns: "+text, func() error {
		warnings := n.status().Warnings
		if !slices.ContainsFunc(warnings, func(w types.Warning) bool {
			return w.Code == types.WarnStandIn && strings.Contains(w.Cause, text)
		}) {
			return fmt.Errorf("it has %v", warnings)
		}
		return nil
	})
}

// startNeighbourOn returns a client with all privileges in another task on the ingress network.
func (s *clientSwarm) startNeighbourOn(n *node) meshClient {
	s.front.serve("neighbour", "--network=net", "-p", "7300:80", "--constraint=node.hostname=="+n.name, "ovnd/whoami")
	id := n.must("container", "ls", "-q", "--filter", "name=neighbour")
	netns, err := os.Open("/proc/" + n.must("container", "inspect", "--format", "{{.State.Pid}}", id) + "/ns/net")
	s.check(err)
	s.t.Cleanup(func() { netns.Close() })
	return meshClient{inside: func(fn func() error) error { return inNetns(n.host, netns, fn) }}
}

// echoAddrs returns the VIP and the task's address of the service echo on a network.
func (s *clientSwarm) echoAddrs(network string) (vip, task string) {
	eventually.NoError(s.t, "front knows the task", func() error {
		for _, service := range s.front.status().Services {
			if service.Name == "echo" && service.Network == network && len(service.Backends) > 0 {
				vip, task = service.VIP.String(), service.Backends[0].Addr.String()
				return nil
			}
		}
		return errors.New("it does not")
	})
	return vip, task
}

const forgedClient = "203.0.113.66:666"

// forging returns a client whose packets name another client.
func forging(c meshClient) meshClient {
	c.Control = func(_, _ string, raw syscall.RawConn) (err error) {
		option := string(clientaddr.NewOption(netip.MustParseAddrPort(forgedClient)))
		closed := raw.Control(func(fd uintptr) { err = unix.SetsockoptString(int(fd), unix.IPPROTO_IP, unix.IP_OPTIONS, option) })
		return errors.Join(closed, err)
	}
	return c
}

// testForgedOption: neither a task nor an outside client can name a client.
func (s *clientSwarm) testForgedOption(neighbour meshClient) {
	s.waitSeen(forging(s.client), "", bothFamiliesPort, front4)
	_, onNet := s.echoAddrs("net")
	s.waitSeen(forging(neighbour), "", bothFamiliesPort, onNet)
	vip, task := s.echoAddrs("ingress")
	s.waitSeen(neighbour, "", bothFamiliesPort, task)
	forger := forging(neighbour)
	forger.Timeout = 100 * time.Millisecond
	waitDropped := func(way string, send func()) {
		before := s.back.status().Drops["spoofed_source"]
		send()
		eventually.NoError(s.t, "the forged packet is dropped", func() error {
			if s.back.status().Drops["spoofed_source"] == before {
				return fmt.Errorf("%s is not counted", way)
			}
			return nil
		})
	}
	waitDropped("TCP", func() {
		if f, err := forger.open("tcp", echoAt(task)); err == nil {
			s.t.Fatalf("the server sees %s", f.seen)
		}
	})
	for _, to := range []string{task, vip} { // the NAT of a proxied VIP passes on the options of an open flow
		f := s.open(neighbour, "udp", to)
		raw, err := f.Conn.(syscall.Conn).SyscallConn()
		s.check(errors.Join(err, forger.Control("", "", raw)))
		waitDropped("UDP to "+to, func() {
			if seen, err := roundTrip(f, []byte(whoQuestion), forger.Timeout); err == nil {
				s.t.Fatalf("via %s the server sees %s", to, seen)
			}
		})
	}
}

// waitHeader waits until the server gets a header with the client's port at an address. "" stands for its own.
func (s *clientSwarm) waitHeader(c meshClient, addr string, servers ...string) {
	s.t.Helper()
	for _, to := range servers {
		eventually.NoError(s.t, "the task gets a header via "+to, func() error {
			f, err := c.open("tcp", to)
			if err != nil {
				return err
			}
			client := localAddr(f)
			if addr != "" {
				client = netip.AddrPortFrom(netip.MustParseAddr(addr), client.Port())
			}
			return f.echoToEnd(clientaddr.ProxyHeader(client, netip.MustParseAddrPort(to)), 100_000)
		})
	}
}

func (s *clientSwarm) waitRefused(c meshClient, hosts ...string) {
	s.t.Helper()
	for _, host := range hosts {
		eventually.NoError(s.t, host+" refuses the client", func() error {
			f, err := c.open("tcp", echoAt(host))
			if err == nil {
				return errors.Join(errors.New("it does not"), f.Close())
			}
			if errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, syscall.ECONNRESET) {
				return nil
			}
			return err
		})
	}
}

// testProxyProtocol: only published ports and listed clients reach a port that believes a header.
func (s *clientSwarm) testProxyProtocol(neighbour meshClient) {
	s.front.wantResult(s.label(proxyLabel), 0, "no effect on UDP")
	s.waitHeader(s.client, "", echoAt(front4), echoAt(back4), echoAt(front6))
	s.waitHeader(s.client.from(clientInSubnet+":0"), itsStandIn, echoAt(front4))
	ingressVIP, onIngress := s.echoAddrs("ingress")
	vip, task := s.echoAddrs("net")
	s.waitRefused(neighbour, ingressVIP, onIngress, vip, task)
	s.open(neighbour, "udp", vip)
	s.front.wantResult(s.front.run("check", "neighbour", "echo:"+bothFamiliesPort), 1, `expects the PROXY protocol`)
	s.back.refuses("expects the PROXY protocol", "nc", "--network", "net", "echo", bothFamiliesPort)
	s.label("ovnd.allow." + bothFamiliesPort + "=neighbour,outside")
	eventually.NoError(s.t, "a listed client gets in", func() error { return neighbour.expectSeen("tcp", echoAt(task), "") })
	s.waitRefused(neighbour, onIngress)
}
