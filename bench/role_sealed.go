package bench

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/crypto/swarmtest"
	"github.com/ovnd/ovnd/dataplane"
	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/nattraversal/relay"
)

// A sealedSpec makes a data plane's network encrypted. It has the node's
// certificate, as a swarm would issue it, and the swarm's shared key.
type sealedSpec struct {
	Cipher    string `json:"cipher"` // the name that users write
	NodeID    string `json:"node_id"`
	ClusterID string `json:"cluster_id"`
	Chain     []byte `json:"chain"` // leaf certificate, DER
	Key       []byte `json:"key"`   // PKCS #8
	Root      []byte `json:"root"`  // root certificate, DER
	Shared    []byte `json:"shared"`
}

// sealedSpecs returns the specifications of several nodes in one swarm.
func sealedSpecs(cipher directory.Cipher, nodes ...string) ([]*sealedSpec, error) {
	ca, err := swarmtest.New("bench")
	if err != nil {
		return nil, err
	}
	shared := make([]byte, 16)
	if _, err := rand.Read(shared); err != nil {
		return nil, err
	}
	specs := make([]*sealedSpec, 0, len(nodes))
	for _, id := range nodes {
		c, err := ca.Worker(id)
		if err != nil {
			return nil, err
		}
		key, err := x509.MarshalPKCS8PrivateKey(c.Key)
		if err != nil {
			return nil, err
		}
		specs = append(specs, &sealedSpec{
			Cipher: cipher.String(), NodeID: id, ClusterID: c.ClusterID, Chain: c.Chain[0], Key: key, Root: ca.DER(), Shared: shared,
		})
	}
	return specs, nil
}

// policy returns the network's cipher, for the directory and for the sessions.
func (s *sealedSpec) policy() (directory.Cipher, crypto.Policy, error) {
	switch s.Cipher {
	case directory.ChaCha20Poly1305.String():
		return directory.ChaCha20Poly1305, crypto.OnlyChaCha20Poly1305, nil
	case directory.AES256GCM.String():
		return directory.AES256GCM, crypto.OnlyAES256GCM, nil
	}
	return 0, 0, fmt.Errorf("unknown cipher %q", s.Cipher)
}

func (s *sealedSpec) credentials() (c crypto.Credentials, err error) {
	parsed, err := x509.ParsePKCS8PrivateKey(s.Key)
	if err != nil {
		return c, err
	}
	key, ok := parsed.(*ecdsa.PrivateKey)
	if !ok {
		return c, errors.New("the key is not ECDSA")
	}
	root, err := x509.ParseCertificate(s.Root)
	if err != nil {
		return c, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(root)
	return crypto.Credentials{NodeID: s.NodeID, ClusterID: s.ClusterID, Chain: [][]byte{s.Chain}, Key: key, Roots: roots}, nil
}

func (s *sealedSpec) identity() (*crypto.Identity, error) {
	own, err := s.credentials()
	if err != nil {
		return nil, err
	}
	keys, err := crypto.NewKeys()
	if err != nil {
		return nil, err
	}
	return keys.Identify(own)
}

// A sealer has the sessions of a data plane.
type sealer struct {
	spec     *sealedSpec
	identity *crypto.Identity
	engine   *crypto.Engine
	sw       *dataplane.Switch
	snap     *directory.Snapshot
	peers    []crypto.PeerInfo
	crosses  bool // NAT lies between this node and the others
	roaming  bool // see switchSpec
	detour   detour
	relay    *relay.Relay // replaces the detour; may be nil
}

func newSealer(spec *sealedSpec) (*sealer, error) {
	id, err := spec.identity()
	if err != nil {
		return nil, err
	}
	s := &sealer{spec: spec, identity: id}
	s.engine, err = crypto.New(crypto.Config{
		Identity: func() *crypto.Identity { return id },
		Send:     func(to netip.Addr, b []byte) { s.sw.SendControl(to, b) },
		Changed:  func(string) { s.sw.SessionsChanged() },
	})
	if err != nil {
		return nil, err
	}
	s.engine.SetEpochs([]crypto.Epoch{{Tag: 1, Key: spec.Shared}})
	return s, nil
}

// run runs the sessions beside serve, which runs the data plane.
func (s *sealer) run(ctx context.Context, serve func(context.Context) error) error {
	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return s.engine.Run(ctx) })
	g.Go(func() error { return serve(ctx) })
	if s.relay != nil {
		g.Go(func() error { return s.relay.Run(ctx) })
	}
	return g.Wait()
}

// An introduction holds what other nodes need to know of a node before a handshake.
// In a swarm, gossip carries it.
type introduction struct {
	crypto.Statement
	Addr netip.Addr
}

// do executes "identity", which returns the node's introduction, "meet
// INTRODUCTION", which adds another node, and "know INTRODUCTION", which does so without sessions.
func (s *sealer) do(args []string) (r reply, err error) {
	switch {
	case len(args) == 1 && args[0] == "identity":
		text, err := json.Marshal(introduction{Statement: s.identity.Statement(), Addr: s.sw.UnderlayAddr().Addr()})
		r.Text = string(text)
		return r, err
	case len(args) > 1 && (args[0] == "meet" || args[0] == "know"):
		return r, s.meet(strings.Join(args[1:], " "), args[0] == "meet")
	case len(args) > 1:
		return s.doPath(args[0], args[1:])
	}
	return r, fmt.Errorf("unknown command %q", args)
}

func (s *sealer) meet(text string, sessions bool) error {
	var o introduction
	if err := json.Unmarshal([]byte(text), &o); err != nil {
		return err
	}
	_, policy, err := s.spec.policy()
	if err != nil {
		return err
	}
	if s.crosses {
		o.Addr = encap.NodeAddr(o.NodeID)
	}
	next := *s.snap
	next.Version++
	next.Identities = maps.Clone(next.Identities)
	if next.Identities == nil {
		next.Identities = make(map[string]directory.Identity)
	}
	next.Identities[o.NodeID] = directory.Identity{
		NodeID: o.NodeID, Static: o.Static, Record: o.Record, Signature: o.Signature, VTEP: o.Addr, Name: o.NodeID,
	}
	s.snap = &next
	s.sw.SetNetwork(&next)
	if !sessions {
		return nil
	}
	s.peers = append(s.peers, crypto.PeerInfo{NodeID: o.NodeID, Static: o.Static, Addr: o.Addr, Policies: []crypto.Policy{policy}})
	s.engine.SetPeers(s.peers)
	return nil
}

// seal makes snap the snapshot of an encrypted network.
func (s *sealer) seal(snap *directory.Snapshot, owners map[netip.Addr]string) error {
	cipher, _, err := s.spec.policy()
	if err != nil {
		return err
	}
	snap.Encrypted, snap.Cipher = true, cipher
	for addr, ep := range snap.Endpoints.All() {
		ep.Owner = owners[addr]
	}
	s.snap = snap
	return nil
}
