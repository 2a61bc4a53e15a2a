package e2e

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// shortSilence is the timeout for echoes that must not come, and get no refusal.
const shortSilence = 300 * time.Millisecond

// stalledNode: connections to a node that gets no CPU for a while, as on a busy machine, are late and not refused.
// The stall is longer than a load balancer's dial timeout, and too short for gossip to give the node up.
func (s *ruleSwarm) stalledNode(t *testing.T) {
	const stall = 2 * time.Second
	s.m.suspend() // it has the only task of web, whose VIP is proxied
	server := s.m.process
	time.AfterFunc(stall, func() { _ = server.Signal(syscall.SIGCONT) }) // the connection fails if this does
	row := []probe{{target{"tcp", "web", proberPorts[0]}, true}}
	if err := s.convergeRow(s.client("api"), row, func(*ruleClient, probe, outcome) bool { return false }); err != nil {
		t.Error(err)
	}
}

// hostileClient: a container that makes its own packets gets none to a task whose rules do not list it.
func (s *ruleSwarm) hostileClient(t *testing.T) {
	s.setAll(ruleModel{"web": {"7000": {"shop_db"}, "7000/udp": {"shop_db"}}, "api": {"7000": {"shop_db"}}})
	hostile := s.client("container")
	for name, n := range map[string]*node{"web": s.nodes[0], "api": s.nodes[1]} { // on another node, and on its own
		victim := s.client(name)
		addr := func(c *ruleClient) netip.Addr { return netip.MustParseAddr(c.addrIn("10.10.")) }
		own, forged := hostilePackets(s.hostileAddr(), addr(victim)), hostilePackets(addr(s.client("shop_db")), addr(victim))
		// Fragments of earlier probes may still arrive. A packet that the rules let pass would show each time.
		eventually.Within(patience/3).NoError(n.t, name+" receives nothing", func() error {
			before, denied := s.received(victim), n.status().Drops["denied"]
			s.mustAsk(hostile, request{Raw: slices.Concat(forged, own)})
			eventually.Within(dialPatience).NoError(n.t, "the packets are dropped", func() error {
				if drops := n.status().Drops; drops["denied"] < denied+uint64(len(own)) {
					return fmt.Errorf("%v, want %d more than %d denied", drops, len(own), denied)
				}
				return nil
			})
			if after := s.received(victim); after != before {
				return fmt.Errorf("it had received\n%s\nand now\n%s", before, after)
			}
			return nil
		})
	}
}

func (s *ruleSwarm) hostileAddr() netip.Addr {
	return netip.MustParseAddr(s.lookup("container", 1)[0])
}

// received returns the counters of a task's kernel that a stranger's packets would change.
func (s *ruleSwarm) received(c *ruleClient) string {
	wanted := []string{"InUnknownProtos", "ReasmReqds", "InMsgs", "PassiveOpens", "OutRsts", "InErrs", "InDatagrams", "NoPorts", "InErrors"}
	lines := strings.Split(s.mustAsk(c, request{}).Counters, "\n")
	var list []string
	for i := 0; i+1 < len(lines); i += 2 {
		names, values := strings.Fields(lines[i]), strings.Fields(lines[i+1])
		for j, name := range names {
			if slices.Contains(wanted, name) {
				list = append(list, names[0]+name+"="+values[j])
			}
		}
	}
	return strings.Join(list, " ")
}

// hostilePackets returns packets that pass for answers, or hide their ports in fragments.
func hostilePackets(from, to netip.Addr) (packets [][]byte) {
	const syn, ack, fin, rst = encap.TCPFlagSYN, encap.TCPFlagACK, encap.TCPFlagFIN, encap.TCPFlagRST
	for i, flags := range []uint16{0, syn, ack, syn | ack, syn | fin, syn | rst, fin, fin | ack} {
		for _, ports := range [][2]uint16{{40000, 7000}, {80, 7000}, {80, 40000}} {
			packets = append(packets, encap.NewTCPSegment(netip.AddrPortFrom(from, ports[0]+uint16(i)), netip.AddrPortFrom(to, ports[1]), flags, 1, 1, 1024))
		}
	}
	packet := func(protocol uint8, fragment uint16, payload ...byte) {
		b := make([]byte, encap.IPv4HeaderLen+len(payload))
		copy(encap.PutIPv4(b, from, to, protocol, len(payload)).Payload(), payload)
		binary.BigEndian.PutUint16(b[4:], uint16(len(packets))) // the kernel corrects the checksum
		binary.BigEndian.PutUint16(b[6:], fragment)
		packets = append(packets, b)
	}
	const moreFragments, gre = 0x2000, 47
	datagram := []byte{0, 53, 0x1b, 0x59, 0, 8, 0, 0} // from port 53 to 7001
	packet(encap.ProtocolUDP, 0, datagram...)
	packet(encap.ProtocolUDP, moreFragments, datagram...)
	packet(encap.ProtocolUDP, 1, datagram...)
	packet(encap.ProtocolTCP, 3, datagram...)
	packet(encap.ProtocolICMP, 0, 8, 0, 0xf7, 0xff, 0, 0, 0, 0) // echo
	packet(encap.ProtocolICMP, 0, 0, 0, 0xff, 0xff, 0, 0, 0, 0) // echo reply
	packet(gre, 0, datagram...)
	return packets
}

// ingress: published ports work for the source "outside", and the ingress network is no way around them.
func (s *ruleSwarm) ingress(t *testing.T) {
	s.setAll(ruleModel{"web": {"7000": nil}, "api": {"7000": nil}})
	outside := startHostAgent(s.nodes[1])
	for _, n := range s.nodes {
		for _, port := range []int{8001, 8002} {
			outside.open(hostPort(n.addr, port))
			outside.mustAsk(nil, "exchange")
		}
	}
	s.outsideAddresses(t, outside)
	outside.process.Kill()
	for from, to := range map[string]string{"api": "web", "web": "api"} {
		vips := strings.Fields(s.m.must("service", "inspect", "--format", "{{range .Endpoint.VirtualIPs}}{{.Addr}} {{end}}", to))
		vip, _, _ := strings.Cut(vips[slices.IndexFunc(vips, func(a string) bool { return strings.HasPrefix(a, "10.0.") })], "/")
		var row []probe
		for _, host := range []string{s.client(to).addrIn("10.0."), vip} {
			for _, port := range []int{7000, 7001} {
				row = append(row, probe{target: target{"tcp", host, port}}, probe{target: target{"udp", host, port}})
			}
		}
		if err := s.convergeRow(s.client(from), row, func(*ruleClient, probe, outcome) bool { return false }); err != nil {
			t.Error(err)
		}
	}
}

// outsideAddresses: a rule that lists some holds at published ports, on every node and in host mode.
func (s *ruleSwarm) outsideAddresses(t *testing.T, outside *sandbox) {
	own := outside.node.addr
	ports := []string{hostPort(s.m.addr, 8003), hostPort(s.m.addr, 8002), hostPort(s.nodes[1].addr, 8002), hostPort(s.nodes[2].addr, 8002)}
	expect := func(allowed bool) {
		t.Helper()
		for _, to := range ports {
			eventually.NoError(s.m.t, fmt.Sprintf("%s is open: %t", to, allowed), func() error {
				err := outside.ask(nil, "open", to)
				if err == nil {
					err = outside.ask(nil, "exchange")
				}
				if (err == nil) != allowed {
					return fmt.Errorf("the result is %w", err)
				}
				return nil
			})
		}
	}
	listed := func(verdict string) {
		t.Helper()
		eventually.NoError(s.m.t, "the flow log has "+verdict, func() error {
			out := s.m.must("flows", "--denied", "--to", "web")
			if !regexp.MustCompile(regexp.QuoteMeta(own) + ` .*` + verdict).MatchString(out) {
				return fmt.Errorf("it has\n%s", out)
			}
			return nil
		})
	}
	s.m.refuses("ovnd.allow.7000=10.10.0.0/31,outside", "service", "update", "-d", "--label-add", "ovnd.allow.7000=10.10.0.0/31", "web") // on its network
	expect(true)
	s.m.must("service", "update", "-d", "--label-add", "ovnd.allow.7000=2001:db8::/32,192.0.2.99", "--label-add", "ovnd.audit=true", "web")
	listed("would be denied")
	expect(true)
	s.m.must("service", "update", "-d", "--label-rm", "ovnd.audit", "web")
	expect(false)
	listed("  denied")
	s.m.must("service", "update", "-d", "--label-add", "ovnd.allow.7000="+own, "web")
	expect(true)
	s.m.must("service", "update", "-d", "--label-add", "ovnd.allow.7000=outside", "web")
}

// gatewayBridge: the bridge to the outside is no way around the rules either.
func (s *ruleSwarm) gatewayBridge(t *testing.T) {
	addr := s.client("web").addrIn("172.")
	tries := request{Patience: shortSilence, Open: []probe{{target: target{"tcp", addr, 7000}}, {target: target{"udp", addr, 7000}}}}
	for _, got := range s.mustAsk(s.client("command"), tries).Outcomes {
		if addr == "" || got.Result == echoed {
			t.Errorf("a command to %q of a task on its node: %s", addr, got.Result)
		}
	}
}

// counters: denied packets are counted, and none is missing.
func (s *ruleSwarm) counters(t *testing.T) {
	if out := s.m.must("status"); !strings.Contains(out, "denied") {
		t.Errorf("status lacks the drop reason:\n%s", out)
	}
	if text := s.m.get("http://" + ruleMetrics + "/metrics"); !regexp.MustCompile(`reason="denied".*} [1-9]`).MatchString(text) {
		t.Errorf("the metrics lack the drop reason:\n%s", text)
	}
	for _, n := range s.nodes {
		checkStatus(t, n)
	}
}

// sealed: nothing of all this traffic was on the wire in clear, and commands say so.
func (s *ruleSwarm) sealed(t *testing.T) {
	s.wire.expectUnseen(plainCanary, "VXLAN of net", "VXLAN of ingress")
	for _, n := range s.nodes {
		for _, other := range s.nodes {
			if n != other {
				n.waitPackets(other.addr, types.PacketsSealed)
			}
		}
	}
	s.m.checkSaysSealed("net", "api-only", true)
}

// withoutManager: a worker that restarts alone applies the rules that it had. If it has lost them, its tasks
// accept nothing.
func (s *ruleSwarm) withoutManager(t *testing.T) {
	s.setAll(ruleModel{"web": {"7000": {"api"}}, "api": {"7000": {"web"}, "7001/udp": {"nodes"}}})
	w := s.nodes[1]
	restore := withoutManagers(t, w.host)
	w.kill()
	w.up()
	s.forgetProxied()
	failsClosed := func(_ *ruleClient, _ probe, got outcome) bool { return got.Result != echoed }
	s.converge(failsClosed)
	s.checkKept(true)
	s.outdatedBalancer(t)

	w.kill()
	if err := os.WriteFile(filepath.Join(w.stateDir, "discovery", "rules.json"), []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	w.up()
	w.waitWarning(types.WarnRulesOutdated)
	s.forgetProxied()
	addr := s.client("api").addrIn("10.10.")
	tries := request{Patience: shortSilence, Open: []probe{{target: target{"tcp", addr, 7001}}, {target: target{"udp", addr, 7000}}}}
	for _, got := range s.mustAsk(s.client("container"), tries).Outcomes {
		if got.Result == echoed {
			t.Error("a node that has lost its rules lets a forbidden client in")
		}
	}
	restore()
	s.converge(failsClosed)
	s.checkKept(true)
}

// outdatedBalancer: a rule that the client's node lacks holds at the server's, though that node has allowed clients.
func (s *ruleSwarm) outdatedBalancer(t *testing.T) {
	s.forget(func(_ *ruleClient, to target) bool { return s.targets[to] == "web" })
	s.update("web", modelRules{"7000": {"nodes"}})
	defer s.update("web", s.model["web"])
	row := []probe{{target: target{"tcp", "web", 7000}}}
	if err := s.convergeRow(s.client("api"), row, func(*ruleClient, probe, outcome) bool { return true }); err != nil {
		t.Error(err)
	}
}

// forgetProxied closes the connections that a node's restart may end: all but those between the addresses of
// sandboxes.
func (s *ruleSwarm) forgetProxied() {
	s.forget(func(c *ruleClient, to target) bool {
		direct := slices.ContainsFunc(s.clients, func(server *ruleClient) bool { return server.addrIn("10.10.") == to.Host })
		return !direct || c.tcpOnly || to.Proto == "udp"
	})
}

// forget closes some of the kept connections.
func (s *ruleSwarm) forget(wanted func(*ruleClient, target) bool) {
	for _, c := range s.clients {
		var list []target
		for to := range c.kept {
			if wanted(c, to) {
				list = append(list, to)
				delete(c.kept, to)
			}
		}
		s.mustAsk(c, request{Forget: list})
	}
}
