package wire

import (
	"errors"
	"net/netip"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/text/printable"
)

// Limits of a guest that both ends know.
const (
	// MaxEndpoints is the number of a guest's addresses.
	MaxEndpoints = 64
	// MaxNames is the number of an endpoint's names.
	MaxNames = 16
	// MaxNetworks is the number of an invitation's networks.
	MaxNetworks = 32
	// MaxOpened is the number of connections in one message.
	MaxOpened = 100
	// MaxAnswered is the number of tasks in one [Answered].
	MaxAnswered = 400
)

const (
	// Revision is in the hello and the welcome. Each end refuses a lower one. The release would not tell, because a program
	// that uses ovnet may not know its own.
	Revision = 1
	// RevisionMinor is the second number of the first release that has it.
	RevisionMinor = 11
	// ReleasesWithoutRevision names the releases that omit it.
	ReleasesWithoutRevision = "0.10 or older"
)

// A Message is one JSON object on the connection. Besides ID it has at most one field. Receivers
// ignore fields that they do not know.
type Message struct {
	// ID numbers a guest's request. The answer repeats it, and is empty if there is nothing to say.
	ID uint64 `json:"id,omitempty"`

	// From the guest.
	Hello   *Hello   `json:"hello,omitempty"`
	Attach  *Attach  `json:"attach,omitempty"`
	Detach  *Detach  `json:"detach,omitempty"`
	Inquire *Replace `json:"inquire,omitempty"` // whether Replace would work; answered by Target
	Replace *Replace `json:"replace,omitempty"` // answered by Target
	Restore *Replace `json:"restore,omitempty"` // ends a replacement or an instance
	Serve   *Serve   `json:"serve,omitempty"`   // answered by Target
	Explain *Explain `json:"explain,omitempty"` // answered by Explanation
	Probe   *Explain `json:"probe,omitempty"`   // the next such flow, of any endpoint, is a probe
	Goodbye *Goodbye `json:"goodbye,omitempty"`
	// Opened lists at most MaxOpened TCP connections that the guest opened before this link. It has no ID.
	Opened []Connection `json:"opened,omitempty"`
	// Answered has no ID.
	Answered *Answered `json:"answered,omitempty"`
	// AskLeader takes the place of Hello. Leader answers it, and then the connection ends.
	AskLeader bool `json:"askLeader,omitempty"`
	// Renew takes the place of Hello. Welcome or Error answers it, and then the connection ends.
	Renew *Renew `json:"renew,omitempty"`

	// From the manager. An Error without an ID is the last message.
	Error     *Error     `json:"error,omitempty"`
	Welcome   *Welcome   `json:"welcome,omitempty"`
	Attached  *Attached  `json:"attached,omitempty"`
	Target    *Target    `json:"target,omitempty"`
	Directory *Directory `json:"directory,omitempty"`
	// Overview follows the first directories, and is repeated when it changes.
	Overview *Overview `json:"overview,omitempty"`
	Lost     *Lost     `json:"lost,omitempty"`
	Leader   *Leader   `json:"leader,omitempty"`
	// Leaving says that the manager stops soon, and waits for the guest's instances to move. See [Hello.Moves].
	Leaving bool `json:"leaving,omitempty"`
	// Explanation names a rule. It is empty if none refuses the flow.
	Explanation string `json:"explanation,omitempty"`
}

// Hello is a guest's first message.
type Hello struct {
	// Secret is the token's. Only a guest's first connection needs it.
	Secret    []byte `json:"secret,omitempty"`
	Hostname  string `json:"hostname"`
	OS        string `json:"os,omitempty"`
	Version   string `json:"version,omitempty"`
	Ephemeral bool   `json:"ephemeral,omitempty"`
	AES       bool   `json:"aes,omitempty"`   // its CPU has it
	Rekey     bool   `json:"rekey,omitempty"` // always set, for 0.12
	Revision  int    `json:"revision,omitempty"`
	// Moves means that the guest is a sidecar, and answers [Message.Leaving] by moving to another manager.
	Moves bool `json:"moves,omitempty"`
	// HasLink means that the guest has a link that works. A manager that is not in touch with the swarm refuses it.
	HasLink bool `json:"hasLink,omitempty"`
	// Endpoints are the keys of the endpoints that it still has. Its other addresses are released.
	Endpoints []string `json:"endpoints,omitempty"`
}

// Answered lists tasks whose own addresses the guest has just given in DNS answers. The manager counts these answers as
// its own, so the tasks keep serving until they have expired.
type Answered struct {
	Network string       `json:"network"` // ID
	Tasks   []netip.Addr `json:"tasks"`
}

// Renew gives a guest the invitation of this connection, in place of the one that the same key has now. The guest's
// link then gets another [Welcome]. [CodeNotFound] means that the guest has to join as a new one.
type Renew struct {
	Secret []byte `json:"secret"`
	Former string `json:"former"` // ID of the present invitation
	// Services are those that the guest serves. The manager refuses an invitation that does not allow one of them.
	Services []string `json:"services,omitempty"`
}

// A manager gives these reasons when a guest's access has lapsed, and no user has removed the guest. Guests compare the
// text of the [Error] with them, so the words must not change.
const (
	ReasonAway     = "the guest has not come back"
	ReasonNoRecord = "the swarm has no record of this guest"
	ReasonExpired  = "has expired" // after the invitation's name
)

// Welcome accepts a guest.
type Welcome struct {
	GuestID    string    `json:"guest"`
	Invitation string    `json:"invitation"` // its name
	Expires    time.Time `json:"expires,omitzero"`
	Networks   []string  `json:"networks"` // names
	Replace    []string  `json:"replace,omitempty"`
	// Allow are the SERVICE:PORT to which the invitation is limited; empty: it has none.
	Allow []string `json:"allow,omitempty"`
	// Index is in the header of the link's datagrams. 0: the manager has no UDP socket.
	Index    uint32 `json:"index,omitempty"`
	AES      bool   `json:"aes,omitempty"`   // or else ChaCha20-Poly1305
	Rekey    bool   `json:"rekey,omitempty"` // always set, for 0.12
	Revision int    `json:"revision,omitempty"`
}

// Attach makes an endpoint a port of the manager's switch, or changes its names.
type Attach struct {
	// Endpoint is a key that the guest chooses: up to 16 lower-case letters and digits.
	Endpoint string `json:"endpoint"`
	Network  string `json:"network"` // ID
	// Resume means that the endpoint has an address already, and wants no other.
	Resume bool     `json:"resume,omitempty"`
	Names  []string `json:"names,omitempty"`
	// Pings promises a ping every NamedKeepAlive while the endpoint has names.
	Pings bool `json:"pings,omitempty"`
	// Multicast asks for multicast and broadcast, if the network has them: see [WrapCopy].
	Multicast bool `json:"multicast,omitempty"`
}

// Attached answers Attach.
type Attached struct {
	Addr netip.Prefix `json:"addr"`
	// Unnamed means that the manager has ignored the names, because the invitation is for single ports.
	Unnamed bool `json:"unnamed,omitempty"`
}

// Explain asks which rule refuses an endpoint's flows to an address.
type Explain struct {
	Endpoint string         `json:"endpoint"`
	Protocol uint8          `json:"protocol"` // as in the IP header
	To       netip.AddrPort `json:"to"`
}

// A Connection leads from one of the guest's addresses to a server.
type Connection struct {
	From netip.AddrPort `json:"from"`
	To   netip.AddrPort `json:"to"`
}

// Detach releases the address of an endpoint.
type Detach struct {
	Endpoint string `json:"endpoint"`
}

// Replace makes an endpoint take a service's place.
type Replace struct {
	Service  string `json:"service"` // name
	Endpoint string `json:"endpoint,omitempty"`
	// Ports are those that lead to the endpoint. The same request with other ports changes them.
	Ports
}

// Serve makes the guest one instance of a sidecar service. The same request with another state changes the state. It
// names no endpoint.
type Serve struct {
	Replace
	State State `json:"state,omitempty"`
	// Direct asks for the packets of [Target.Addrs]. Without it the request only asks whether that would work.
	Direct bool `json:"direct,omitempty"`
}

// A State says whether an instance gets new connections. Only a ready one does.
type State string

// The states of an instance.
const (
	Starting State = ""
	Ready    State = "ready"
	Draining State = "draining"
	// ReadyForTCP means that the application has not bound a UDP port yet.
	ReadyForTCP State = "ready-tcp"
)

// Ports are ports by protocol. A list that is nil has all ports, and an empty one none.
type Ports struct {
	TCP []uint16 `json:"tcp,omitzero"`
	UDP []uint16 `json:"udp,omitzero"`
}

// Target describes a service whose place a guest may take.
type Target struct {
	Service  string   `json:"service"`
	Networks []string `json:"networks"` // names; those of the invitation only
	Env      []string `json:"env,omitempty"`
	Warning  string   `json:"warning,omitempty"`
	// Partial is always set for a replacement, or a guest of 0.12 would warn that the tasks lose their other ports.
	Partial bool `json:"partial,omitempty"`
	// Ports are those of a sidecar service, the main one first.
	Ports []ServicePort `json:"ports,omitempty"`
	// Addrs answer [Serve.Direct].
	Addrs []InstanceAddr `json:"addrs,omitempty"`
}

// An InstanceAddr is the address of an instance on one of its service's networks.
type InstanceAddr struct {
	Addr netip.Prefix `json:"addr"`
	MTU  int          `json:"mtu"`
}

// A ServicePort is a port on which a service's application listens.
type ServicePort struct {
	Protocol string `json:"protocol"` // "tcp" or "udp"
	Port     uint16 `json:"port"`
}

// Goodbye releases all addresses. It is answered, and then the connection ends.
type Goodbye struct {
	// Leave ends the guest's access too.
	Leave bool `json:"leave,omitempty"`
}

// Lost reports that the manager has ended an endpoint or a replacement.
type Lost struct {
	Endpoint string `json:"endpoint,omitempty"`
	Service  string `json:"service,omitempty"`
	Reason   string `json:"reason"`
}

// Leader reports whether the manager has a leader of raft. A guest assumes one until it is told otherwise.
type Leader struct {
	Known bool `json:"known"`
	// Manager is [Overview.Self], in the answer to AskLeader.
	Manager string `json:"manager,omitempty"`
}

// Overview has what a guest knows of the swarm besides directories.
type Overview struct {
	Managers []string `json:"managers"` // HOST:PORT
	// Self is the sender's own entry of Managers.
	Self string `json:"self,omitempty"`
	// Spread are the managers over which sidecars spread. It is empty if a move could cut connections.
	Spread []string `json:"spread,omitempty"`
	// Networks are the IDs of the invitation's networks that exist.
	Networks []string `json:"networks"`
}

// A Directory has changes of one network.
type Directory struct {
	ID string `json:"id"`
	// Network is set in a connection's first message about the network. All endpoints follow.
	Network *Network `json:"network,omitempty"`
	// Young is for how many milliseconds the manager may still lack endpoints.
	Young  int64        `json:"young,omitempty"`
	Set    []Endpoint   `json:"set,omitempty"`
	Delete []netip.Addr `json:"delete,omitempty"`
	// Services replace the earlier ones, if the field is there.
	Services []Service `json:"services,omitzero"`
	// SetServices and DeleteServices change single services, by name.
	SetServices    []Service `json:"setServices,omitempty"`
	DeleteServices []string  `json:"deleteServices,omitempty"`
	// More means that the next message has more changes of the same version.
	More bool `json:"more,omitempty"`
}

// A Network has the properties that never change.
type Network struct {
	Name      string         `json:"name"`
	Subnets   []netip.Prefix `json:"subnets"`
	MTU       int            `json:"mtu"`
	Internal  bool           `json:"internal,omitempty"`
	Encrypted bool           `json:"encrypted,omitempty"`
	Multicast bool           `json:"multicast,omitempty"`
	Created   time.Time      `json:"created,omitzero"`
}

// An Endpoint is a named address of a network. Guests do not learn its node.
type Endpoint struct {
	Addr        netip.Addr `json:"addr"`
	ID          string     `json:"id"`
	Name        string     `json:"name"`
	TaskAliases []string   `json:"names,omitempty"`
	ServiceID   string     `json:"serviceId,omitempty"`
	ServiceName string     `json:"service,omitempty"`
	Aliases     []string   `json:"aliases,omitempty"`
	VIP         netip.Addr `json:"vip,omitzero"`
	Proxied     bool       `json:"proxied,omitempty"`
	Balance     uint32     `json:"balance,omitempty"` // a directory.Balance
	Draining    bool       `json:"draining,omitempty"`
	Pending     bool       `json:"pending,omitempty"`
	Replaces    bool       `json:"replaces,omitempty"`

	PendingProtocols uint32 `json:"pendingProtocols,omitempty"` // a directory.Protocols
	Naming           uint32 `json:"naming,omitempty"`           // a directory.Naming
	Hostname         string `json:"hostname,omitempty"`         // for reverse lookups
}

// A Service is a service on a network, with or without tasks.
type Service struct {
	Name    string     `json:"name"`
	Aliases []string   `json:"aliases,omitempty"`
	VIP     netip.Addr `json:"vip,omitzero"`
	TCP     []uint16   `json:"tcp,omitempty"` // the ports that it declares
	UDP     []uint16   `json:"udp,omitempty"`
	// HostPattern and LastSlot are the host names of its slots, as in directory.SlotHosts.
	HostPattern string `json:"hostPattern,omitempty"`
	LastSlot    uint64 `json:"lastSlot,omitempty"`
	// HasRules means that it accepts only some connections.
	HasRules bool `json:"rules,omitempty"`
	// Ingress are the ports that it publishes in ingress mode, for SRV records.
	Ingress []IngressPort `json:"ingress,omitzero"`
}

// An IngressPort is a port of a service's tasks that is published in ingress mode.
type IngressPort struct {
	Name     string `json:"name,omitempty"`
	Protocol uint8  `json:"protocol,omitempty"` // 0 TCP, 1 UDP, 2 SCTP
	Target   uint16 `json:"target"`
}

// Codes of an [Error].
const (
	CodeEnded       = "ended"      // the guest's access has ended for good
	CodeSuperseded  = "superseded" // another connection has the guest's key
	CodeDenied      = "denied"
	CodeFull        = "full" // try again when addresses or places are free
	CodeNotFound    = "not-found"
	CodeConflict    = "conflict"
	CodeInvalid     = "invalid"
	CodeUnavailable = "unavailable" // try again, or another manager
)

// An Error is a manager's refusal.
type Error struct {
	Code string `json:"code"`
	Text string `json:"text"`
}

// ErrEnded is wrapped by errors with [CodeEnded].
var ErrEnded = errors.New("access has ended")

func (e *Error) Error() string { return Printable(e.Text) }

// Unwrap returns the error's classes of containerd/errdefs. Unknown codes count as unavailable.
func (e *Error) Unwrap() []error {
	switch e.Code {
	case CodeEnded:
		return []error{ErrEnded, cerrdefs.ErrPermissionDenied}
	case CodeDenied:
		return []error{cerrdefs.ErrPermissionDenied}
	case CodeFull: // releases have reported it as denied
		return []error{cerrdefs.ErrPermissionDenied, cerrdefs.ErrResourceExhausted}
	case CodeNotFound:
		return []error{cerrdefs.ErrNotFound}
	case CodeConflict, CodeSuperseded:
		return []error{cerrdefs.ErrConflict}
	case CodeInvalid:
		return []error{cerrdefs.ErrInvalidArgument}
	}
	return []error{cerrdefs.ErrUnavailable}
}

// Printable replaces the characters of the other end's text that a terminal would obey.
func Printable(s string) string { return printable.Text(s) }
