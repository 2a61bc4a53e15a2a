package discovery

import (
	"crypto/ed25519"
	"fmt"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/ovnd/ovnd/crypto"
	"github.com/ovnd/ovnd/discovery/records"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// A signedClaim is the signed part of a peer record on an encrypted network.
type signedClaim struct {
	crypto.EndpointClaim

	signature []byte
	since     time.Time // when it came into force here

	// valid is the result of verifying the signature with key. It is stored because
	// each verification costs time.
	key   [32]byte
	valid bool
	// provenKey has signed it, and a handshake has shown that key to be its owner's; zero: none has.
	provenKey [32]byte
	rekeyed   time.Time // when its owner had proven another key
}

// parseClaim parses and checks the fields that only peer records of encrypted networks
// have. It does not verify the signature, because that needs the owner's key. A record
// without owner and signature, as Docker's nodes write it, yields a claim without an
// owner.
func parseClaim(networkID, endpointID string, r *records.PeerRecord) (*signedClaim, error) {
	if r.Owner == "" && len(r.Signature) == 0 {
		return new(signedClaim), nil
	}
	if err := checkNodeID(r.Owner); err != nil {
		return nil, fmt.Errorf("peer record: owner: %w", err)
	}
	if len(r.Signature) != ed25519.SignatureSize {
		return nil, fmt.Errorf("peer record: signature of %d bytes, want %d", len(r.Signature), ed25519.SignatureSize)
	}
	return &signedClaim{
		NetworkID:  networkID,
		EndpointID: endpointID,
		EndpointIP: r.EndpointIp,
		MAC:        r.EndpointMac,
		VTEP:       r.TunnelEndpointIp,
		Owner:      r.Owner,
		Released:   r.Released,
		Sequence:   r.Sequence,
		signature:  r.Signature,
	}, nil
}

// checkNodeID refuses strings that cannot be the swarm's ID of a node.
func checkNodeID(id string) error {
	odd := func(r rune) bool {
		digit := r >= '0' && r <= '9'
		lower := r >= 'a' && r <= 'z'
		upper := r >= 'A' && r <= 'Z'
		return !digit && !lower && !upper && r != '-' && r != '_'
	}
	if id == "" || len(id) > crypto.MaxIDLen || strings.ContainsFunc(id, odd) {
		return fmt.Errorf("%q is not 1 to %d letters and digits", id, crypto.MaxIDLen)
	}
	return nil
}

// signedBy reports whether the claim is signed with key.
func (c *signedClaim) signedBy(key [32]byte) bool {
	if key != c.key {
		c.key, c.valid = key, crypto.VerifyEndpoint(key, c.EndpointClaim, c.signature)
	}
	return c.valid
}

// marshalClaim encodes a signed peer record.
func marshalClaim(c crypto.EndpointClaim, signature []byte) ([]byte, error) {
	return proto.Marshal(&records.PeerRecord{
		EndpointIp:       c.EndpointIP,
		EndpointMac:      c.MAC,
		TunnelEndpointIp: c.VTEP,
		Owner:            c.Owner,
		Released:         c.Released,
		Sequence:         c.Sequence,
		Signature:        signature,
	})
}

// signEntry signs the records of a local endpoint of an encrypted network. It returns
// an empty entry while this node has no identity. If nothing has changed it reuses the
// signature in old.
func (n *network) signEntry(ep *directory.Endpoint, bits int, e, old entry) (entry, error) {
	t := n.self.trust
	if t.sign == nil {
		return entry{}, nil
	}
	claim := crypto.EndpointClaim{
		NetworkID:  n.cfg.ID,
		EndpointID: ep.ID,
		EndpointIP: prefixOf(ep.Addr, bits),
		MAC:        ep.MAC.String(),
		VTEP:       ep.VTEP.String(),
		Owner:      t.own.NodeID,
	}
	if claim == old.claim && t.own.Record == old.key {
		e.location, e.released, e.claim, e.key = old.location, old.released, old.claim, old.key
		return e, nil
	}
	e.claim, e.key = claim, t.own.Record
	var err error
	if e.location, err = t.putSigned(claim); err != nil {
		return entry{}, err
	}
	// The flag is no part of the signed claim. Protocol Buffers merge concatenated messages, and only text can fail.
	e.location, _ = proto.MarshalOptions{}.MarshalAppend(e.location, &records.PeerRecord{NamesClients: ep.NamesClients})
	// Sign the release now, so that the endpoint can be withdrawn without the key.
	claim.Released = true
	e.released, err = t.putSigned(claim)
	return e, err
}

// putSigned signs a claim with the next sequence number and encodes its record.
func (t *trust) putSigned(c crypto.EndpointClaim) ([]byte, error) {
	t.sequence++
	c.Sequence = t.sequence
	return marshalClaim(c, t.sign(c))
}

// resign signs the records of the local endpoints again after the identity has
// changed.
func (n *network) resign() error {
	n.ownIdentity = nil
	for id, ep := range n.local {
		ep.Owner = n.self.trust.own.NodeID
		bits := n.bits(ep.Addr)
		e, err := newEntry(&ep, bits)
		if err == nil {
			e, err = n.signEntry(&ep, bits, e, n.entries[id])
		}
		if err != nil {
			return fmt.Errorf("endpoint %s: %w", id, err)
		}
		n.local[id], n.entries[id] = ep, e
	}
	return nil
}
