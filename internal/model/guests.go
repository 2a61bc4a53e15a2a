package model

import (
	"net/netip"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// EngineLabelGuestMoves is "true" on all of ovnd's nodes. Only 0.12 reads it.
const EngineLabelGuestMoves = "ovnd.guest-moves"

// A FullError says that a limit of addresses or guests is reached. Its texts have no figures that change.
type FullError struct {
	NetworkID     string // of a subnet without a free address, or ""
	Cause, Remedy string
}

func (e FullError) Error() string { return e.Cause + ": " + e.Remedy }

// Unwrap returns the error's class.
func (FullError) Unwrap() error { return cerrdefs.ErrResourceExhausted }

// A Record is a value that ovnd keeps in the swarm's store. Names are unique, in any case.
type Record struct {
	ID, Name string
	Version  uint64
	Data     []byte
}

// A Lease is an address on each of some networks that belongs to no node. Names are unique.
type Lease struct {
	ID, Name string
	Networks []string // IDs, without the ingress network
	Ingress  bool     // it has an address there too
	Data     []byte   // what it is for; not empty
	// Addrs by network ID. They are missing until the swarm has allocated all.
	Addrs   map[string]netip.Prefix
	Created time.Time
}

// A StoreChange is news of the swarm's store on a manager. At most one of Records, Leases and Outline is
// set, unless Reset is.
type StoreChange struct {
	// Reset replaces everything that was reported before. Without Manager the node no longer has the store.
	Reset, Manager bool
	// Records and Leases are new, changed or, with Removed, gone.
	Records []Record
	Leases  []Lease
	Removed bool
	// Outline means that the [Outline] may have changed.
	Outline bool
	// Network is the name of a network, if nothing else in the outline has changed.
	Network string
}

// An Outline is what guests need of a swarm. Receivers must not change it.
type Outline struct {
	Networks []Network        // allocated, with the ingress network
	Services []ServiceOutline // by name
	Managers []ManagerOutline // by ID
	// HasDockerNodes means that one of Docker's nodes is up.
	HasDockerNodes bool
}

// A ServiceOutline describes a service.
type ServiceOutline struct {
	ID, Name, Image, Hostname string
	Env                       []string // with templates filled in, as for a task in slot 1
	Labels                    map[string]string
	Way                       directory.Way
	Balance                   directory.Balance `json:",omitempty"`
	HasRules                  bool
	Sidecar                   bool // it was created with --sidecar
	HasHealthCmd              bool
	Networks                  map[string]ServiceNetwork // by ID, with the ingress network if it publishes there
	// Ports are published in ingress mode, HostPorts in host mode.
	Ports, HostPorts []directory.Port
}

// A ServiceNetwork is a service's place on a network.
type ServiceNetwork struct {
	VIP     netip.Addr // invalid in mode dnsrr
	Aliases []string
}

// A ManagerOutline describes a manager.
type ManagerOutline struct {
	ID, Hostname string
	Addr         string // HOST:PORT; empty while it joins
	Down         bool
	IsDocker     bool
}
