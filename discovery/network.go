package discovery

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"strconv"
	"strings"
	"time"

	"github.com/ovnd/ovnd/encap"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// maxID limits the length of a network's or endpoint's ID in bytes. Docker's have 25
// and 64.
const maxID = 128

// A NetworkConfig describes a network as SwarmKit allocated it.
type NetworkConfig struct {
	ID, Name string
	VNI      encap.VNI
	Subnets  []directory.Subnet
	Options  map[string]string // driver options, see directory.ParseOptions
	Labels   map[string]string

	Internal, Attachable, Ingress bool

	Created time.Time
}

// self describes this node to a network.
type self struct {
	name  string     // gossip name
	vtep  netip.Addr // underlay address
	trust *trust
}

// A network has everything that this node knows about a network that it has joined.
// Snapshots are derived from it. Discovery's lock guards it.
type network struct {
	cfg  NetworkConfig
	opts directory.Options
	self self

	local     map[string]directory.Endpoint // by endpoint ID, those of this node
	entries   map[string]entry              // by endpoint ID, the announced records of local
	remote    map[string]remote             // by endpoint ID, as gossiped or remembered
	legacy    map[string]bool               // see directory.Snapshot
	members   map[netip.Addr]string         // gossip names of the nodes on the network, by gossip address, without removed ones
	acks      acks
	answers   *directory.Answers
	groups    groups
	published publishedNames

	remembers     bool      // some records may be of the last run
	caughtUp      bool      // the entries that gossip had when the network was joined have been read
	learningUntil time.Time // when the endpoints of other nodes should be known
	departedNodes
	lostEndpoints
	removedNodes
	snapshotState
	ownership
}

func newNetwork(cfg NetworkConfig, s self) (*network, error) {
	opts, err := cfg.check()
	if err != nil {
		return nil, err
	}
	return &network{
		cfg:           cfg,
		opts:          opts,
		self:          s,
		local:         make(map[string]directory.Endpoint),
		entries:       make(map[string]entry),
		remote:        make(map[string]remote),
		answers:       new(directory.Answers),
		snapshotState: newSnapshotState(),
		ownership:     newOwnership(),

		departedNodes: newDepartedNodes(),
		lost:          make(map[netip.Addr]*lostEndpoint),
	}, nil
}

// check parses the options and returns an error for a network that this node cannot
// join.
func (c *NetworkConfig) check() (directory.Options, error) {
	fail := func(err error) (directory.Options, error) {
		return directory.Options{}, fmt.Errorf("network %s: %w", c.Name, err)
	}
	if err := checkID(c.ID); err != nil {
		return fail(err)
	}
	if c.VNI == 0 || !c.VNI.Valid() {
		return fail(fmt.Errorf("VXLAN ID %d is not from 1 to %d", c.VNI, encap.MaxVNI))
	}
	if len(c.Subnets) == 0 {
		return fail(errors.New("no subnet: the managers have not allocated it yet"))
	}
	options := make(map[string]string, len(c.Options))
	maps.Copy(options, c.Options)
	for label, value := range c.Labels { // an earlier version has saved the network
		if option, _ := directory.OptionOf(label); strings.HasPrefix(option, directory.OptionVTEPPrefix) {
			options[option] = value
		}
	}
	opts, err := directory.ParseOptions(options)
	if err != nil {
		return fail(err)
	}
	if value, ok := c.Labels[directory.LabelMulticast]; ok { // an earlier version has saved the network
		opts.Multicast, _ = strconv.ParseBool(value)
	}
	return opts, nil
}

// checkID returns an error for an ID that cannot be part of a key of NetworkDB, which
// joins network, table and key with slashes.
func checkID(id string) error {
	if id == "" || len(id) > maxID || strings.Contains(id, "/") {
		return fmt.Errorf("ID %q is not 1 to %d bytes without a slash", id, maxID)
	}
	return nil
}

// rename changes this node's gossip name. For gossip that is a new node, so records
// that were learned under the old name count as remembered.
func (n *network) rename(name string) {
	n.self.name, n.ownIdentity, n.remembers = name, nil, true
	clear(n.acks.others) // nothing deletes those of nodes that leave before gossip is back, and Drain would wait for them
	n.noteAll()
	for id, ep := range n.local {
		ep.NodeID = name
		n.local[id] = ep
	}
	for id, r := range n.remote {
		if r.joined != nil {
			r.naming = r.joined
		}
		r.joined, r.parts, r.starting = nil, nil, nil
		n.keep(id, r)
		if r.location != nil {
			r.location.cached = true
		}
		if r.naming != nil {
			r.naming.cached = true
		}
		if r.inForce != nil {
			r.inForce.cached = true
		}
	}
	for _, i := range n.identities {
		i.cached = true
	}
}

// setMembers sets the nodes that NetworkDB knows on the network. It reports whether
// they have changed.
func (n *network) setMembers(members map[netip.Addr]string) (changed bool) {
	n.gossiped = members
	return n.excludeRemoved()
}

// setLegacy records which members are among the legacy nodes. It reports whether they have changed.
func (n *network) setLegacy(nodes []Node) (changed bool) {
	var legacy map[string]bool
	for _, node := range nodes {
		if !node.Legacy || n.members[node.Addr] != node.Name {
			continue
		}
		if legacy == nil {
			legacy = make(map[string]bool)
		}
		legacy[node.Name] = true
	}
	changed = !maps.Equal(legacy, n.legacy)
	n.legacy = legacy
	return changed
}
