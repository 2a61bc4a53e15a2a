package overlay

import (
	"bytes"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/cluster"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
)

// testSealing returns the sealing of a membership whose subsystems are not running.
func testSealing(t *testing.T, dir string, cred crypto.Credentials) *sealing {
	t.Helper()
	n := &Overlay{log: slog.New(slog.DiscardHandler), stateDir: dir, Store: directory.NewStore()}
	if err := os.MkdirAll(n.gossipDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := n.newSealing()
	if err != nil {
		t.Fatal(err)
	}
	loopback := netip.MustParseAddr("127.0.0.1")
	sw, err := dataplane.New(dataplane.Config{Underlay: netip.AddrPortFrom(loopback, freePort(t)), Sessions: s.engine})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(sw.Close)
	disc, err := discovery.New(discovery.Config{
		Hostname: "test", AdvertiseAddr: loopback, Port: freePort(t), StateDir: n.gossipDir(), Store: n.Store, Log: n.log,
	}, s.roster)
	if err != nil {
		t.Fatal(err)
	}
	s.connect(sw, disc, func() (crypto.Credentials, error) { return cred, nil })
	return s
}

// freePort returns a port of the loopback address that is free for TCP and UDP.
func freePort(t *testing.T) uint16 {
	t.Helper()
	for range 100 {
		c, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
		if err != nil {
			t.Fatal(err)
		}
		addr := c.LocalAddr().(*net.UDPAddr).AddrPort()
		l, err := net.Listen("tcp4", addr.String())
		_ = c.Close()
		if err == nil {
			_ = l.Close()
			return addr.Port()
		}
	}
	t.Fatal("no port of the loopback address is free")
	return 0
}

func testCA(t *testing.T) *swarmtest.CA {
	t.Helper()
	ca, err := swarmtest.New("testcluster")
	if err != nil {
		t.Fatal(err)
	}
	return ca
}

func worker(t *testing.T, ca *swarmtest.CA, id string) crypto.Credentials {
	t.Helper()
	cred, err := ca.Worker(id)
	if err != nil {
		t.Fatal(err)
	}
	return cred
}

func swarmKeys(tags ...uint64) []cluster.Key {
	keys := []cluster.Key{{Subsystem: cluster.SubsystemGossip, Tag: 1, Key: bytes.Repeat([]byte{9}, 16)}}
	for _, tag := range tags {
		keys = append(keys, cluster.Key{Subsystem: cluster.SubsystemIPsec, Tag: tag, Key: bytes.Repeat([]byte{byte(tag)}, 16)})
	}
	return keys
}

// TestSealingKeepsKeys starts a node without a manager: it uses the saved keys.
func TestSealingKeepsKeys(t *testing.T) {
	dir := t.TempDir()
	cred := worker(t, testCA(t), "w1")
	s := testSealing(t, dir, cred)
	if why := s.unavailable(); why == "" {
		t.Error("sessions are possible without a key")
	}
	s.setKeys(swarmKeys(13, 11, 12))
	if why := s.unavailable(); why != "" {
		t.Error(why)
	}
	if st := s.status(s.engine.Stats()); !slices.Equal(st.Epochs, []uint64{11, 12, 13}) || st.Primary != 12 {
		t.Errorf("status %+v", st)
	}
	info, err := os.Stat(s.file)
	if err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%s: mode %v, %v", s.file, info.Mode(), err)
	}
	s.setKeys(nil) // sends no keys
	restarted := testSealing(t, dir, cred)
	if st := restarted.status(restarted.engine.Stats()); !slices.Equal(st.Epochs, []uint64{11, 12, 13}) || st.Error != "" {
		t.Errorf("after a restart: %+v", st)
	}
	restarted.setKeys(swarmKeys(12, 13, 14))
	if last := testSealing(t, dir, cred); !slices.Equal(last.status(last.engine.Stats()).Epochs, []uint64{12, 13, 14}) {
		t.Errorf("after a rotation and a restart: %+v", last.epochs)
	}
	if err := os.WriteFile(s.file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if broken := testSealing(t, dir, cred); len(broken.epochs) > 0 || broken.unavailable() == "" {
		t.Errorf("of a file that cannot be read: %+v", broken.epochs)
	}
}

func TestSealingWithoutCredentials(t *testing.T) {
	s := testSealing(t, t.TempDir(), crypto.Credentials{NodeID: "w1", ClusterID: "testcluster"})
	s.setKeys(swarmKeys(11, 12, 13))
	if why := s.unavailable(); why == "" || s.identity.Load() != nil {
		t.Errorf("%q, identity %v", why, s.identity.Load())
	}
	s.setCredentials(worker(t, testCA(t), "w1"))
	if why := s.unavailable(); why != "" || s.identity.Load() == nil {
		t.Errorf("%q, identity %v", why, s.identity.Load())
	}
	first := s.identity.Load().Statement()
	s.setCredentials(worker(t, testCA(t), "w1")) // renewed
	if now := s.identity.Load().Statement(); now.Static != first.Static || now.Record != first.Record || bytes.Equal(now.Signature, first.Signature) {
		t.Error("a renewed certificate has to sign the same keys")
	}
}

// A manager signs the removal of a node once with each of its own certificates, until
// the removed node's certificate expires. A worker signs none.
func TestSealingSignsRemovals(t *testing.T) {
	ca := testCA(t)
	dir := t.TempDir()
	s := testSealing(t, dir, worker(t, ca, "n1"))
	removed := map[string]time.Time{"gone": {}, "late": time.Now().Add(time.Hour), "ended": time.Now().Add(-time.Hour)}
	s.setRemoved(removed)
	if len(s.signed) > 0 || len(s.disc.Revoked()) > 0 {
		t.Errorf("a worker signed %v", s.signed)
	}
	if got := s.status(s.engine.Stats()).Revoked; !slices.Equal(got, []string{"ended", "gone", "late"}) {
		t.Errorf("revoked: %q", got)
	}
	manager, err := ca.Manager("n1")
	if err != nil {
		t.Fatal(err)
	}
	s.setCredentials(manager)
	if got := s.disc.Revoked(); !slices.Equal(got, []string{"gone", "late"}) {
		t.Errorf("published: %q", got)
	}
	for id, r := range s.signed {
		if signer, err := r.Verify(ca.ClusterID, ca.Roots, time.Now()); err != nil || signer != "n1" || r.NodeID != id {
			t.Errorf("%s: by %q, %v", id, signer, err)
		}
	}
	before := s.signed["gone"].Signature
	s.setRemoved(map[string]time.Time{"gone": {}, "other": {}})
	if got := s.disc.Revoked(); !slices.Equal(got, []string{"gone", "late", "other"}) || !bytes.Equal(before, s.signed["gone"].Signature) {
		t.Errorf("then: %q", got)
	}
	// A manager with a renewed certificate signs again, because the old certificate
	// expires before that of the removed node.
	if manager, err = ca.Manager("n1"); err != nil {
		t.Fatal(err)
	}
	s.setCredentials(manager)
	if now := s.signed["gone"]; bytes.Equal(before, now.Signature) || !bytes.Equal(now.Chain[0], manager.Chain[0]) {
		t.Error("a removal is still signed by the old certificate")
	}
	soon := time.Now().Add(time.Minute)
	s.revoked = map[string]time.Time{"a": soon, "b": soon.Add(time.Hour), "c": {}, "d": soon}
	if got := s.removals(); !slices.Equal(got, []string{"c", "b", "a", "d"}) {
		t.Errorf("published in this order: %q", got)
	}
	// After a restart without a manager the removals are still known.
	restarted := testSealing(t, dir, worker(t, ca, "n1"))
	if got := restarted.status(restarted.engine.Stats()).Revoked; !slices.Equal(got, []string{"gone", "late", "other"}) {
		t.Errorf("after a restart: %q", got)
	}
}

// Sessions are started only with nodes of encrypted networks, one for each policy of
// these networks, and with nodes behind NAT.
func TestSealingUpdatesPeers(t *testing.T) {
	s := testSealing(t, t.TempDir(), worker(t, testCA(t), "n1"))
	s.setKeys(swarmKeys(11, 12, 13))
	identity := func(id string, key byte) directory.Identity {
		return directory.Identity{NodeID: id, Static: [32]byte{key}, VTEP: netip.AddrFrom4([4]byte{192, 0, 2, key})}
	}
	publish := func(id string, cipher directory.Cipher, encrypted bool, nodes ...directory.Identity) {
		snap := &directory.Snapshot{ID: id, Name: id, VNI: 4097, MTU: encap.DefaultMTU, Encrypted: encrypted, Cipher: cipher, Identities: map[string]directory.Identity{}}
		for _, n := range nodes {
			snap.Identities[n.NodeID] = n
		}
		s.store.Publish(snap)
		s.updatePeers()
	}
	wanted := func() (list []string) {
		for _, p := range s.engine.Stats().Peers {
			if p.Wanted {
				list = append(list, p.Node+" "+p.Policy.String())
			}
		}
		return list
	}
	hidden := directory.Identity{NodeID: "n6", Static: [32]byte{6}, VTEP: encap.NodeAddr("n6")}
	publish("a", directory.Auto, true, identity("n2", 2), identity("n3", 3))
	publish("b", directory.ChaCha20Poly1305, true, identity("n3", 3), identity("n4", 4))
	publish("c", directory.Auto, false, identity("n5", 5), hidden)
	want := []string{"n2 auto", "n3 auto", "n3 chacha20-poly1305", "n4 chacha20-poly1305", "n5 auto", "n6 auto"}
	if got := wanted(); !slices.Equal(got, want) {
		t.Errorf("sessions with %q, want %q", got, want)
	}
	s.revoke([]string{"n4"})
	if got := wanted(); !slices.Equal(got, append(want[:3:3], want[4:]...)) {
		t.Errorf("after a removal with %q, want %q without n4", got, want)
	}
	s.store.Remove("a")
	s.updatePeers()
	if got := wanted(); !slices.Contains(got, "n3 chacha20-poly1305") || slices.Contains(got, "n2 auto") {
		t.Errorf("after a network is left with %q", got)
	}
	snap := s.store.Load("b")
	snap.Peers = map[netip.Addr]string{netip.MustParseAddr("192.0.2.3"): directory.NewName(), netip.MustParseAddr("192.0.2.9"): "5cd547ec3efb"}
	st := s.network(snap, dataplane.Stats{Networks: []dataplane.NetworkStats{{ID: "b", Ledger: dataplane.Ledger{Drops: map[string]uint64{"no_session": 3}}}}})
	if st.Policy != "chacha20-poly1305" || len(st.Sessions) != 3 || st.Sessions[0].NodeID != "n3" || st.Sessions[0].Established || st.Drops["no_session"] != 3 {
		t.Errorf("network: %+v", st)
	}
	if docker := st.Sessions[2]; docker.IP.String() != "192.0.2.9" || !strings.HasPrefix(docker.Reason, "a Docker node") {
		t.Errorf("a Docker node on an encrypted network: %+v", docker)
	}
}

// Each reason for a missing session has a text for users.
func TestSealingReasons(t *testing.T) {
	s := testSealing(t, t.TempDir(), worker(t, testCA(t), "n1"))
	if got := s.reason(crypto.PeerStats{}); got != s.unavailable() {
		t.Errorf("without keys: %q", got)
	}
	s.setKeys(swarmKeys(11, 12, 13))
	for why, words := range map[crypto.Refusal]string{crypto.RefusedRevoked: "the node was removed from the swarm", crypto.RefusedNode: "refused: node"} {
		if got := s.reason(crypto.PeerStats{Failure: why, Tries: 3}); got != words {
			t.Errorf("%v: %q, want %q", why, got, words)
		}
	}
	for tries, words := range []string{reasonIdle, "a handshake is under way", "no answer to 2 handshakes"} {
		if got := s.reason(crypto.PeerStats{Tries: tries}); got != words {
			t.Errorf("%d tries: %q, want %q", tries, got, words)
		}
	}
	if filepath.Base(s.file) != "sealing.json" {
		t.Error(s.file) // damaged by the tests in package e2e
	}
}

// A removed node loses its connection to the relay, once.
func TestRemovalDisconnects(t *testing.T) {
	s := testSealing(t, t.TempDir(), worker(t, testCA(t), "n1"))
	var disconnected []string
	s.disconnect = func(ids ...string) { disconnected = append(disconnected, ids...) }
	s.revoke([]string{"n2"})
	s.revoke([]string{"n2", "n3"})
	if !slices.Equal(disconnected, []string{"n2", "n3"}) {
		t.Errorf("disconnected: %q", disconnected)
	}
}

func TestDockerNodeOnEncryptedNetwork(t *testing.T) {
	n := newNode(t, "a").start()
	check(t, n.directory.Stop(dataplaneTimeout)) // the test takes its place
	for want := 1; want <= 2; want++ {
		n.store.Publish(&directory.Snapshot{ID: "n", Encrypted: true, Peers: map[netip.Addr]string{peerAt(1): dockerName}})
		n.peers.changed()
		n.peers.changed()
		equal(t, "log entries", n.logged.count("cannot exchange packets with a Docker node"), want)
		wantError(t, errors.New(n.status().Peers[0].Sessions[0].Reason), "a Docker node")
		n.store.Remove("n")
		n.peers.changed()
	}
}

func TestRevocationOfDockerNodeExpires(t *testing.T) {
	n := newNode(t, "a").start().withKeys()
	eventually.True(t, "gossip", func() bool { return len(n.Reached()) == 1 })
	n.RevokeDockerNodes(nil)
	n.RevokeDockerNodes([]netip.Addr{n.addr}) // not one of Docker's
	n.sealing.dockerNames[dockerName], n.sealing.dockerNames["expired"] = time.Now().Add(time.Hour), time.Now().Add(-time.Hour)
	n.RevokeDockerNodes([]netip.Addr{peerAt(1)})
	n.Apply(Decisions{Removed: map[string]time.Time{"b": {}}})
	equal(t, "revoked", n.status().Sealing.Revoked, []string{dockerName, "b"})
}

func TestSessionsInStatus(t *testing.T) {
	s := testSealing(t, t.TempDir(), worker(t, testCA(t), "n1"))
	s.setKeys(swarmKeys(11))
	stats := crypto.Stats{Refused: map[crypto.Refusal]uint64{crypto.RefusedNode: 2}, Peers: []crypto.PeerStats{
		{Node: "unknown", Wanted: true},
		{Node: "caller", Sessions: []crypto.SessionStats{{Established: true, Addr: peerAt(1), Received: 3, Sent: 4}}},
	}}
	peers := map[netip.Addr]*types.PeerState{peerAt(1): {}}
	s.addSessions(func(a netip.Addr) *types.PeerState { return peers[a] }, stats)
	got := peers[peerAt(1)].Sessions[0]
	prints(t, "session with a node that gossip lacks", "caller 3 4", got.NodeID, got.RxPackets, got.TxPackets)
	prints(t, "refusals", "map[node:2]", s.status(stats).Refusals)
	prints(t, "idle", "true true", s.sessionOf(crypto.PeerStats{Resting: true, Tries: 2}).Idle, s.sessionWith(nil, "new", 0).Idle)
}
