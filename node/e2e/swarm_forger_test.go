package e2e

import (
	"context"
	stdcrypto "crypto"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/testutil/eventually"
	"github.com/ovnd/ovnd/internal/testutil/tier"
)

// TestForgedEndpoint: a member of the swarm repeatedly overwrites the gossip record of
// another node's endpoint with a correctly signed claim of its own. Encrypted packets
// for the endpoint still go to the owner, and no exchange fails. With an address that
// no other node claims, the same method works.
func TestForgedEndpoint(t *testing.T) {
	tier.CI(t)
	t.Parallel()
	hosts, addrs := threeMachines(t, "192.0.2.%d", 24)
	nodes := threeNodes(t, hosts, addrs)
	m, w, insider := nodes[0], nodes[1], nodes[2]
	m.must("network", "create", "-d", "overlay", "--attachable", "--opt", "encrypted", "--subnet", "10.10.0.0/16", "sealed")
	here, there := m.startAgent("--network", "sealed"), w.startAgent("--network", "sealed", "--name", "there")
	eventually.NoError(m.t, "they know each other", func() error { return here.ask(nil, "canary", there.addr(), canary) })
	endpoint := w.must("network", "inspect", "--format", `{{range .Containers}}{{if eq .Name "there"}}{{.EndpointID}}{{end}}{{end}}`, "sealed")

	insider.kill()
	f := hostAgent(insider)
	f.mustAsk(nil, "forger", insider.stateDir, insider.addr, m.must("network", "inspect", "--format", "{{.ID}}", "sealed"))
	diverted := func() (n int) { f.mustAsk(&n, "diverted"); return n }
	const free = "10.10.77.7"
	f.mustAsk(nil, "claim", "made-up", free)
	eventually.NoError(m.t, "what is sent to a free address comes to the forger", func() error {
		_ = here.ask(nil, "canary", free, canary) // nobody echoes them
		if diverted() == 0 {
			return errors.New("nothing")
		}
		return nil
	})

	before := diverted()
	f.mustAsk(nil, "claim", endpoint, there.addr())
	exchange := func() {
		t.Helper()
		if err := here.ask(nil, "once", there.addr(), canary); err != nil {
			t.Fatalf("%v; %d packets went to who forged the record", err, diverted()-before)
		}
	}
	eventually.NoError(m.t, "the claims contradict each other", func() error {
		exchange()
		return m.logged("several endpoints claim the same address")
	})
	for range 100 { // while forger and owner continue to contradict each other
		exchange()
	}
	if n := diverted() - before; n > 0 {
		t.Errorf("%d packets went to who forged the record", n)
	}
}

// A forger is a member with its own certificate and the keys that all members have.
type forger struct {
	engine   *crypto.Engine
	identity *crypto.Identity
	conn     *net.UDPConn
	disc     *discovery.Discovery
	network  string
	diverted atomic.Int64 // packets that were encrypted for it
}

// startForger replaces a stopped node on an encrypted network.
func startForger(stateDir, addr, network string) (*forger, error) {
	f := &forger{network: network}
	gossip := filepath.Join(stateDir, "discovery")
	epochs, err := readEpochs(filepath.Join(gossip, "sealing.json"))
	if err := errors.Join(err, f.identify(filepath.Join(stateDir, "swarm", "certificates")), f.listen(addr)); err != nil {
		return nil, err
	}
	f.engine, err = crypto.New(crypto.Config{
		Identity: func() *crypto.Identity { return f.identity },
		Send: func(to netip.Addr, b []byte) {
			_, _ = f.conn.WriteToUDPAddrPort(b, netip.AddrPortFrom(to, encap.VXLANPort))
		},
	})
	if err != nil {
		return nil, err
	}
	f.engine.SetEpochs(epochs)
	go func() { _ = f.engine.Run(context.Background()) }()
	go f.receive()
	return f, f.join(discovery.Config{
		Hostname: "forger", AdvertiseAddr: netip.MustParseAddr(addr), StateDir: gossip,
		Store: directory.NewStore(), Log: slog.New(slog.DiscardHandler),
	})
}

// identify reads the node's certificate from SwarmKit's files.
func (f *forger) identify(dir string) error {
	cert := filepath.Join(dir, "swarm-node.")
	pair, err := tls.LoadX509KeyPair(cert+"crt", cert+"key")
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	root, err := os.ReadFile(filepath.Join(dir, "swarm-root-ca.crt"))
	if err != nil {
		return err
	}
	roots.AppendCertsFromPEM(root)
	keys, err := crypto.NewKeys()
	if err != nil {
		return err
	}
	f.identity, err = keys.Identify(crypto.Credentials{
		NodeID: pair.Leaf.Subject.CommonName, ClusterID: pair.Leaf.Subject.Organization[0],
		Chain: pair.Certificate, Key: pair.PrivateKey.(stdcrypto.Signer), Roots: roots,
	})
	return err
}

func (f *forger) listen(addr string) (err error) {
	f.conn, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(addr), encap.VXLANPort)))
	return err
}

// readEpochs reads the swarm's data-plane keys from a node's file.
func readEpochs(file string) (epochs []crypto.Epoch, err error) {
	b, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	var saved []savedKey
	err = json.Unmarshal(b, &saved)
	for _, k := range saved {
		epochs = append(epochs, crypto.Epoch{Tag: k.Tag, Key: k.Key})
	}
	return epochs, err
}

// noSessions are the sessions of a node that makes no handshakes.
type noSessions struct{}

func (noSessions) Alive(string) bool                                  { return false }
func (noSessions) IsManager(string) bool                              { return false }
func (noSessions) Verified(string) (static, record [32]byte, ok bool) { return static, record, false }

// join takes part in gossip on the network.
func (f *forger) join(cfg discovery.Config) (err error) {
	if f.disc, err = discovery.New(cfg, noSessions{}); err != nil {
		return err
	}
	st := f.identity.Statement()
	if err := errors.Join(
		f.disc.SetIdentity(directory.Identity{NodeID: st.NodeID, Static: st.Static, Record: st.Record, Signature: st.Signature}, f.identity.SignEndpoint),
		f.disc.JoinNetwork(discovery.NetworkConfig{
			ID: f.network, Name: "sealed", VNI: 1, Options: map[string]string{"encrypted": ""},
			Subnets: []directory.Subnet{{Prefix: netip.MustParsePrefix("10.10.0.0/16")}},
		}),
	); err != nil {
		return err
	}
	go func() { _ = f.disc.Run(context.Background()) }()
	return nil
}

// claim announces in gossip that an endpoint is on this node. Discovery repeats the
// claim whenever the owner corrects it, as for its own endpoints.
func (f *forger) claim(endpoint, addr string) error {
	return f.disc.AddEndpoint(f.network, directory.Endpoint{ID: endpoint, Name: endpoint, Addr: netip.MustParseAddr(addr), Pending: true})
}

// receive counts the packets that were encrypted for the forger, except for keepalives and
// messages about paths, which have VNI 0.
func (f *forger) receive() {
	b, opened := make([]byte, 65536), new(crypto.Opened)
	for {
		n, from, err := f.conn.ReadFromUDPAddrPort(b)
		if err != nil {
			return
		}
		kind, ok := crypto.ParseType(b[:n])
		if ok && kind != crypto.Transport {
			f.engine.HandleHandshake(from.Addr(), b[:n])
		}
		if !ok || kind != crypto.Transport {
			continue
		}
		session := f.engine.Receiving(crypto.Index(b[:n]))
		if session == nil || session.Open(b[:n], n, opened) == 0 {
			continue
		}
		session.Opened(from.Addr())
		if p := opened.Plaintexts[0]; len(p) >= 3 && [3]byte(p) != [3]byte{} {
			f.diverted.Add(1)
		}
	}
}
