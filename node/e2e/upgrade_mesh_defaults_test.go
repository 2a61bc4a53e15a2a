package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/internal/tcp/clientaddr"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// expectSealedMesh sends a text from a node's loopback to its published port, and looks for the text on the wire.
func (s *clientSwarm) expectSealedMesh(from, other *node) {
	s.t.Helper()
	wire := tap(s.t, "eth0", from.host)
	wire.watch(canary, []byte(canary))
	wire.watch(plainCanary, []byte(plainCanary))
	eventually.NoError(s.t, "an exchange", func() error {
		f, err := meshClient{inside: from.host.Do}.open("tcp", echoAt("127.0.0.1"))
		if err != nil {
			return err
		}
		defer f.Close()
		_, _ = io.WriteString(f, canary) // the read fails too
		_, err = io.ReadFull(f.rest, make([]byte, len(canary)))
		return err
	})
	// The wiretap has read the exchange when it sees a later frame.
	_, err := clearSocket(s.t, from.host, from.addr).WriteToUDPAddrPort([]byte(plainCanary), dataPort(other.addr))
	s.check(err)
	wire.expectSeen(plainCanary)
	wire.expectUnseen(canary)
}

// TestMeshThroughUpgrade upgrades a swarm of the previous release, and takes it back. The task stays, and its port
// answers via both nodes. One upgraded node is enough to seal the mesh.
func TestMeshThroughUpgrade(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	earlier := newestRelease(t)
	s := newClientMachines(t, site{})
	s.front = newNode(t, s.host("front"), "front", front4).upInBackground(earlier).tolerateAbsence()
	s.back = newNode(t, s.host("back"), "back", back4).upInBackground(earlier, s.front.joinArgs()...)
	s.front.serve("echo", s.echoArgs("back")...)
	task := s.front.must("service", "ps", "-q", "echo")
	s.waitSeesNode(front4)
	open := s.open(s.client, "tcp", front4) // its segments have no room for the seal

	s.back.upgrade()
	s.check(open.echoToEnd(nil, 1<<20))
	s.expectSealedMesh(s.front, s.back)
	s.front.upgrade()
	s.checkData(front4, back4)
	s.expectSealedMesh(s.front, s.back)
	s.back.replaceBy(earlier)
	s.checkData(front4, back4)
	s.expectSealedMesh(s.front, s.back)
	s.front.replaceBy(earlier)
	s.waitSeesNode(front4)
	s.front.waitPrints(task, "service", "ps", "-q", "echo")
}

// TestMeshBehindNAT: a worker behind NAT serves the mesh only to its own machine, until --publish-addr says otherwise.
func TestMeshBehindNAT(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	const inLAN = "172.30.0.2"
	s := newClientSwarm(t, site{lan: "172.30.0"})
	laptop := s.net.join(t, s.front, "third")[0]
	s.front.serve("echo", s.echoArgs("third", "-p", "mode=host,published=7400,target=7200", "-p", "mode=host,published=7400,target=7200,protocol=udp")...)
	local := meshClient{inside: laptop.host.Do}
	s.waitSeen(s.client, "", bothFamiliesPort, front4)
	s.waitSeen(local, loopbackStandIn, bothFamiliesPort, "127.0.0.1")
	s.waitSeen(local, "", "7400", inLAN)
	if _, err := local.open("tcp", echoAt(inLAN)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("the worker serves the mesh in its LAN: %v", err)
	}
	laptop.wantResult(laptop.run("status"), 0, "only on loopback")
	s.front.must("service", "create", "-d", "--name=web", "-p", "8080:80", "--constraint=node.hostname==front", "ovnd/whoami")
	laptop.waitSucceeds("run", "--network=net", "--", "bash", "-c", "exec 3<>/dev/tcp/172.18.0.1/8080")

	laptop.kill()
	laptop.up("--publish-addr", "0.0.0.0")
	s.waitSeen(local, "", bothFamiliesPort, inLAN)
}

// TestStandInsOnInternalNetwork: a task without a default route sees stand-ins, with a TUN and with an Ethernet device.
func TestStandInsOnInternalNetwork(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{})
	s.front.wantResult(s.front.run("service", "create", "-d", "--label", keepLabel, "ovnd/whoami"), 0, "without a published port")
	for _, multicast := range []bool{false, true} {
		closed := fmt.Sprint("closed-", multicast)
		s.front.must("network", "create", "--internal", "--opt", fmt.Sprint("ovnd.multicast=", multicast), closed)
		s.front.serve("echo", s.echoArgs("back", "--network", closed, "--sysctl=net.ipv4.conf.all.rp_filter=1")...)
		s.waitSeen(s.client, standInOf(client4), bothFamiliesPort, front4, back4)
		s.waitSeen(s.client, standInOf(client6), bothFamiliesPort, front6)
		s.check(s.open(s.client, "tcp", front4).echoToEnd(nil, 1<<20))
		s.front.wantResult(s.label(keepLabel), 0, "are internal")
		s.front.must("service", "rm", "echo")
	}
}

// TestNoLocalClientsWithoutTUN: a program without TUN does not take a stranger for a user of its own machine.
func TestNoLocalClientsWithoutTUN(t *testing.T) {
	tier.Full(t)
	t.Parallel()
	s := newClientSwarm(t, site{}, noTUN...)
	s.front.serve("echo", s.echoArgs("back", "-p", "mode=host,published=7400,target="+bothFamiliesPort)...)
	for _, to := range []string{"tcp " + echoAt(front4), "udp " + echoAt(front4), "tcp " + back4 + ":7400"} {
		proto, addr, _ := strings.Cut(to, " ")
		eventually.NoError(t, "the program sees its machine's address via "+to, func() error {
			f, err := s.client.open(proto, addr)
			if err == nil && (f.Close() != nil || f.seen.Addr().String() != back4) {
				err = fmt.Errorf("it sees %s", f.seen)
			}
			return err
		})
	}
}

const loopbackStandIn = "192.88.99.1"

func standInOf(addr string) string { return clientaddr.StandIn(netip.MustParseAddr(addr)).String() }
