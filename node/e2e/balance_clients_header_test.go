package e2e

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/netip"
	"os"
	"os/signal"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// The settings of the server header-echo, and the options that change the label together with them.
const expectsHeader, expectsNone = "header", "plain"

var (
	addHeader    = []string{"--env-add=SETTING=" + expectsHeader, "--label-add", proxyLabel}
	removeHeader = []string{"--env-add=SETTING=" + expectsNone, "--label-rm=ovnd.client-address"}
)

// headerEchoMain greets each client with its setting, and echoes. At SIGTERM it finishes its open connections.
func headerEchoMain() {
	l, err := net.Listen("tcp", ":"+cmp.Or(os.Getenv("PORT_"+bothFamiliesPort), bothFamiliesPort))
	if err != nil {
		fatal(err)
	}
	stopped, _ := signal.NotifyContext(context.Background(), unix.SIGTERM)
	context.AfterFunc(stopped, func() { l.Close() })
	var open sync.WaitGroup
	for c, err := l.Accept(); err == nil; c, err = l.Accept() {
		open.Go(func() {
			defer c.Close()
			fmt.Fprintln(c, os.Getenv("SETTING"))
			_, _ = io.Copy(c, c)
		})
	}
	time.AfterFunc(2*time.Second, func() { os.Exit(0) }) // some tests hold connections
	open.Wait()
	os.Exit(0)
}

// serveHeaderEcho runs header-echo as the service echo on back.
func (s *clientSwarm) serveHeaderEcho(setting string, args ...string) {
	if setting == expectsHeader {
		args = append(args, "--label", proxyLabel)
	}
	s.front.serve("echo", append(args, "--network=net", "-p", bothFamiliesPort+":"+bothFamiliesPort, "--constraint=node.hostname==back",
		"--rollback-monitor", brief, "--env=SETTING="+setting, "--env", agentEnv+"=1", "host", testProgram(s.t), "header-echo")...)
}

// errWrongHeader says that a server has got a header that it does not expect, or has missed one.
var errWrongHeader = errors.New("wrong header")

// askSetting returns the setting of the server that answers. It checks that the server has got a header if it expects one.
func (c meshClient) askSetting(to string) (setting string, err error) {
	conn, err := c.dial("tcp", to)
	if err != nil {
		return "", err
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(dialPatience))
	_, _ = io.WriteString(conn, "hello") // the read fails too
	_ = conn.(*net.TCPConn).CloseWrite()
	all, err := io.ReadAll(conn)
	setting, got, _ := strings.Cut(string(all), "\n")
	if err != nil || !strings.HasSuffix(got, "hello") {
		return "", fmt.Errorf("%s answers %q: %w", to, all, err)
	}
	want := []byte("hello")
	if setting == expectsHeader {
		want = append(clientaddr.ProxyHeader(localAddr(conn), netip.MustParseAddrPort(to)), want...)
	}
	if !bytes.Equal([]byte(got), want) {
		return "", fmt.Errorf("%w: via %s a server with the setting %s gets %q", errWrongHeader, to, setting, got)
	}
	return setting, nil
}

// keepAsking asks some servers in turn until stop is called. The test fails for each error that counts.
func (s *clientSwarm) keepAsking(c meshClient, counts func(error) bool, servers ...string) (stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	var asking sync.WaitGroup
	for _, to := range servers {
		asking.Go(func() {
			for backoff.Sleep(ctx, 50*time.Millisecond) {
				if _, err := c.askSetting(to); err != nil && counts(err) {
					s.t.Error(err)
					return
				}
			}
		})
	}
	stop = func() { cancel(); asking.Wait() }
	s.t.Cleanup(stop)
	return stop
}

func anyError(error) bool          { return true }
func isWrongHeader(err error) bool { return errors.Is(err, errWrongHeader) }

// waitSettings waits until the servers behind an address have exactly some settings, which are sorted.
func (s *clientSwarm) waitSettings(to string, want ...string) {
	s.t.Helper()
	eventually.NoError(s.t, fmt.Sprint("the servers behind ", to, " have the settings ", want), func() error {
		seen := make(map[string]bool)
		for range 20 {
			setting, err := s.client.askSetting(to)
			if err != nil {
				return err
			}
			seen[setting] = true
		}
		if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, want) {
			return fmt.Errorf("they have %v", got)
		}
		return nil
	})
}

// update updates the service echo, and does not wait.
func (s *clientSwarm) update(args ...string) result {
	s.t.Helper()
	return s.front.mustUpdate(func() result {
		return s.front.run(slices.Concat([]string{"service", "update", "-d"}, args, []string{"echo"})...)
	})
}

// halfway makes an update replace only the first task.
func halfway(args []string) []string { return append([]string{"--update-delay=1h"}, args...) }

// insideAddrs returns the addresses at which the neighbours of the service echo might reach it.
func (s *clientSwarm) insideAddrs() (addrs []string) {
	for _, service := range s.back.status().Services {
		if service.Name != "echo" {
			continue
		}
		addrs = append(addrs, echoAt(service.VIP.String()))
		for _, b := range service.Backends {
			addrs = append(addrs, echoAt(b.Addr.String()))
		}
	}
	return addrs
}

// TestHeaderThroughUpdates changes the label together with the server's setting, while clients ask via both nodes.
func TestHeaderThroughUpdates(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	s.serveHeaderEcho(expectsHeader, "--replicas=2", "--update-order=start-first", "--rollback-order=start-first", "--label=ovnd.vip=proxy")
	neighbour := s.startNeighbourOn(s.back) // whose proxied connections the tasks trust
	s.waitSettings(echoAt(front4), expectsHeader)
	s.waitSettings(echoAt(back4), expectsHeader)
	s.testHiddenInHeader()
	stop := s.keepAsking(s.client, anyError, echoAt(front4), echoAt(back4))
	stopNeighbour := s.keepAsking(neighbour, isWrongHeader, s.insideAddrs()...)

	if r := s.update(halfway(removeHeader)...); strings.Contains(r.stderr, "PROXY") {
		t.Errorf("the update warns: %s", r.stderr)
	}
	s.waitSettings(echoAt(front4), expectsHeader, expectsNone)
	s.testHiddenInHeader()
	s.front.must("service", "rollback", "-d", "echo")
	s.waitSettings(echoAt(front4), expectsHeader)
	s.update(removeHeader...)
	s.waitSettings(echoAt(front4), expectsNone)
	s.update(halfway(addHeader)...)
	s.waitSettings(echoAt(front4), expectsHeader, expectsNone)
	stop()
	stopNeighbour()

	s.front.refuses("could claim any address", "service", "update", "--label-rm=ovnd.client-address", "echo")
}

// TestHeaderLabelReachesOldTask: the label alone also applies to a task that an earlier update has left behind.
func TestHeaderLabelReachesOldTask(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	s.serveHeaderEcho(expectsHeader, "--mode=global")
	s.front.must("service", "update", "-q", "--force", "--label-rm=ovnd.client-address", "echo")
	s.front.must("node", "update", "--availability=pause", "back")
	s.update("--force")
	eventually.True(t, "the task has no header", func() bool {
		_, err := s.client.askSetting(echoAt(front4))
		return isWrongHeader(err)
	})
	s.label(proxyLabel)
	s.waitSettings(echoAt(front4), expectsHeader)
}

// testHiddenInHeader: a header gives no client the address of the task's loopback or of a neighbour.
func (s *clientSwarm) testHiddenInHeader() {
	const onBridge, linkLocal = "172.18.0.77", "169.254.0.77"
	front := meshClient{inside: s.host("front").Do}
	for _, addr := range []string{onBridge, linkLocal, clientInSubnet} {
		s.addToLoopback("front", addr)
		s.waitShown(front.from(addr+":0"), echoAt(front4), standInOf(addr))
	}
	s.waitShown(front, echoAt("127.0.0.1"), loopbackStandIn)
	s.waitShown(front, echoAt("::1"), loopbackStandIn)
	s.waitShown(front.from(clientaddr.GatewayAddr.String()+":0"), echoAt("127.0.0.1"), "192.88.99.7")
}

// waitShown waits until a header names a client by an address.
func (s *clientSwarm) waitShown(c meshClient, to, addr string) {
	s.t.Helper()
	eventually.NoError(s.t, "a header via "+to+" names "+addr, func() error {
		conn, err := c.dial("tcp", to)
		if err != nil {
			return err
		}
		want := clientaddr.ProxyHeader(netip.AddrPortFrom(netip.MustParseAddr(addr), localAddr(conn).Port()), netip.MustParseAddrPort(to))
		return seenFlow{Conn: conn, rest: conn}.echoToEnd(append([]byte(expectsHeader+"\n"), want...), 1)
	})
}

// TestHeaderThroughUpdatesWays has the other ways to a task. Each old task keeps its header, also over a restart of its node.
func TestHeaderThroughUpdatesWays(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	hostMode := []string{"-p", "mode=host,published=7400,target=" + bothFamiliesPort}
	for name, way := range map[string]struct {
		node, service []string
		at            string
	}{
		"local":                 {nil, []string{"--label=ovnd.balance=local"}, echoAt(back4)},
		"host mode":             {nil, hostMode, back4 + ":7400"},
		"without TUN":           {noTUN, nil, echoAt(front4)},
		"host mode without TUN": {noTUN, hostMode, back4 + ":7400"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newClientSwarm(t, site{}, way.node...)
			s.serveHeaderEcho(expectsNone, append(way.service, "--update-order=start-first")...)
			s.waitSettings(way.at, expectsNone)
			s.keepAsking(s.client, isWrongHeader, way.at)
			for _, step := range []struct {
				change   []string
				from, to string
			}{{addHeader, expectsNone, expectsHeader}, {removeHeader, expectsHeader, expectsNone}} {
				// The new task cannot start, so the old one goes on. A constraint would not do: SwarmKit evicts the old
				// task for it when the node restarts.
				s.update(append([]string{"--reserve-memory=1000t"}, step.change...)...)
				s.front.awaitTask("echo", "no suitable node")
				s.waitSettings(way.at, step.from)
				s.back.upgrade()
				s.waitSettings(way.at, step.from)
				s.update("--reserve-memory=0", "--update-order=stop-first")
				s.waitSettings(way.at, step.to)
				s.update("--update-order=start-first")
			}
		})
	}
}

// TestHeaderWithManyTasks updates twenty tasks, five at a time.
func TestHeaderWithManyTasks(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	s.serveHeaderEcho(expectsNone, "--replicas=20", "--update-parallelism=5", "--update-order=start-first")
	s.waitSettings(echoAt(front4), expectsNone)
	s.keepAsking(s.client, anyError, echoAt(front4), echoAt(back4), echoAt(front6))
	for _, change := range [][]string{addHeader, removeHeader} {
		s.front.must(slices.Concat([]string{"service", "update", "-q"}, change, []string{"echo"})...)
	}
	s.waitSettings(echoAt(front4), expectsNone)
}

// TestHeaderOnLaggingNode asks via a node that misses the update in its policy, or in its gossip too.
func TestHeaderOnLaggingNode(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	start := func(t *testing.T, args ...string) *clientSwarm {
		s := newClientSwarm(t, site{})
		newNode(t, s.host("third"), "third", third4).up(s.front.joinArgs()...)
		s.serveHeaderEcho(expectsNone, args...)
		s.waitSettings(echoAt(third4), expectsNone)
		return s
	}
	t.Run("policy", func(t *testing.T) {
		t.Parallel()
		s := start(t, "--update-order=start-first")
		restore := withoutManagers(t, s.host("third"))
		defer restore()
		s.keepAsking(s.client, isWrongHeader, echoAt(third4))
		s.update(addHeader...)
		s.waitSettings(echoAt(third4), expectsHeader)
	})
	t.Run("gossip", func(t *testing.T) {
		t.Parallel()
		s := start(t, "--label=ovnd.slots=stable") // the new task has the old one's address
		restore := s.withoutGossipTo(third4)
		reconnect := withoutManagers(t, s.host("third")) // a manager would relay gossip
		s.keepAsking(s.client, isWrongHeader, echoAt(third4))
		s.update(addHeader...)
		s.waitSettings(echoAt(back4), expectsHeader)
		if setting, err := s.client.askSetting(echoAt(third4)); err == nil || isWrongHeader(err) {
			t.Errorf("the node that lags reaches a server with the setting %q: %v", setting, err)
		}
		restore()
		reconnect()
		s.waitSettings(echoAt(third4), expectsHeader)
	})
}

// withoutGossipTo keeps the gossip of front and back from a node, until restore is called.
func (s *clientSwarm) withoutGossipTo(addr string) (restore func()) {
	var all []func()
	for _, name := range []string{"front", "back"} {
		for _, protocol := range []int{unix.IPPROTO_TCP, unix.IPPROTO_UDP} {
			to, from := netlink.NewRule(), netlink.NewRule()
			to.Dport, from.Sport = netlink.NewRulePortRange(7946, 7946), netlink.NewRulePortRange(7946, 7946)
			for _, rule := range []*netlink.Rule{to, from} {
				rule.IPProto, rule.Dst = protocol, netlink.NewIPNet(net.ParseIP(addr).To4())
				all = append(all, blockTCP(s.t, s.host(name), rule))
			}
		}
	}
	return func() {
		for _, one := range all {
			one()
		}
	}
}

// TestHeaderWithRelease has a node of the previous release, first as the one that is asked, and then with the tasks.
// They keep their header over an upgrade and the way back, in the middle of an update that removes it.
func TestHeaderWithRelease(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	s := newClientSwarm(t, site{})
	old := newNode(t, s.host("third"), "old", third4).upInBackground(earlier, s.front.joinArgs()...)
	s.serveHeaderEcho(expectsHeader, "--replicas=2", "--update-order=start-first")
	s.waitSettings(echoAt(third4), expectsHeader)
	s.keepAsking(s.client, isWrongHeader, echoAt(front4), echoAt(third4))

	s.front.must("service", "update", "-q", "--constraint-rm=node.hostname==back", "--constraint-add=node.hostname==old", "echo")
	s.update(halfway(removeHeader)...)
	expectBoth := func() {
		s.waitSettings(echoAt(front4), expectsHeader, expectsNone)
		s.waitSettings(echoAt(third4), expectsHeader, expectsNone)
	}
	expectBoth()
	old.upgrade()
	expectBoth()
	old.replaceBy(earlier)
	expectBoth()
}

// TestHostModeAndLocalShowClients has the rows of security.md in which these two ways differ from keep.
func TestHostModeAndLocalShowClients(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	const gateway, unrouted = "172.18.0.1", "10.10.0.78"
	s := newClientSwarm(t, site{})
	s.front.serve("echo", s.echoArgs("back", "--network=net", "--label=ovnd.balance=local", "--label=ovnd.client-address=node",
		"-p", "mode=host,published=7400,target=7200", "-p", "mode=host,published=7400,target=7200,protocol=udp")...)
	s.host("client").Addr("eth0", clientInSubnet+"/32")
	s.host("back").Route(clientInSubnet+"/32", "eth0", netip.MustParseAddr(client4))
	back, inSubnet := meshClient{inside: s.host("back").Do}, s.client.from(clientInSubnet+":0")
	waitSeen := func(c meshClient, to, want string) {
		eventually.NoError(t, "the task sees a client of "+to+" as "+want, func() error {
			f, err := c.open("tcp", to)
			if err == nil && (f.Close() != nil || f.seen.Addr().String() != want) {
				err = fmt.Errorf("it sees %s", f.seen)
			}
			return err
		})
	}
	for _, port := range []string{bothFamiliesPort, "7400"} {
		waitSeen(inSubnet, back4+":"+port, clientInSubnet)
		for _, addr := range []string{"127.0.0.1", clientaddr.GatewayAddr.String(), "172.18.0.77", "169.254.0.77", unrouted} {
			s.addToLoopback("back", addr)
			waitSeen(back.from(addr+":0"), back4+":"+port, gateway)
		}
	}
	s.label(keepLabel)
	waitSeen(inSubnet, echoAt(back4), itsStandIn)
	waitSeen(inSubnet, back4+":7400", clientInSubnet)
	waitSeen(back.from("127.0.0.1:0"), back4+":7400", gateway)
	for _, addr := range []string{clientaddr.GatewayAddr.String(), "172.18.0.77", "169.254.0.77", unrouted} {
		waitSeen(back.from(addr+":0"), back4+":7400", standInOf(addr))
	}
}

// addToLoopback gives a machine an address without a route in its main table.
func (s *clientSwarm) addToLoopback(machine, addr string) {
	own, _ := netlink.ParseAddr(addr + "/32")
	if !own.IP.IsLoopback() {
		s.check(s.host(machine).Netlink().AddrReplace(&netlink.Device{Index: 1}, own))
	}
}
