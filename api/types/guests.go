package types

import (
	"net/netip"
	"time"
)

// InviteRequest is the body of POST /ovnd/invitations, which a manager answers with an [Invitation]
// and status 201.
type InviteRequest struct {
	Name string `json:"Name"`
	// Networks by name or ID, attachable or not. There must be at least one.
	Networks []string `json:"Networks"`
	// Replace names the services whose place guests may take.
	Replace []string `json:"Replace,omitempty"`
	// Services names the sidecar services of which guests may be instances.
	Services []string `json:"Services,omitempty"`
	// Allow limits guests to some ports of services, each as SERVICE:PORT. PORT may be a range, end in "/udp", or
	// be "all".
	Allow []string `json:"Allow,omitempty"`
	// Expires is the number of seconds after which access ends. 0: a week; negative: never.
	Expires int64 `json:"Expires,omitempty"`
	// Uses is the number of machines that may join. 0: any number.
	Uses int `json:"Uses,omitempty"`
	// Bandwidth limits each guest, in bytes a second in each direction. 0: no limit.
	Bandwidth int64 `json:"Bandwidth,omitempty"`
	// Managers are the HOST:PORT addresses in the token. Empty: the advertised ones.
	Managers []string `json:"Managers,omitempty"`
}

// States of an [Invitation].
const (
	InvitationActive  = "active"
	InvitationUsedUp  = "used" // its guests keep their access
	InvitationExpired = "expired"
	InvitationRemoved = "removed"
)

// An Invitation lets machines use networks as guests. GET /ovnd/invitations lists all, also those
// that have ended. GET and DELETE /ovnd/invitations/{id} take a name, an ID or the start of one.
type Invitation struct {
	ID   string `json:"ID"`
	Name string `json:"Name"`
	// Networks, Replace and Services are names: they also cover a network or service that is created again.
	Networks  []string  `json:"Networks"`
	Replace   []string  `json:"Replace,omitempty"`
	Services  []string  `json:"Services,omitempty"`
	Allow     []string  `json:"Allow,omitempty"`
	State     string    `json:"State"`
	CreatedAt time.Time `json:"CreatedAt"`
	// ExpiresAt is zero if the invitation never expires.
	ExpiresAt time.Time `json:"ExpiresAt,omitzero"`
	RemovedAt time.Time `json:"RemovedAt,omitzero"`
	// Used is the number of machines that have joined, and Uses its limit; 0: none.
	Used      int   `json:"Used"`
	Uses      int   `json:"Uses"`
	Bandwidth int64 `json:"Bandwidth,omitempty"`
	// Token is set only in the answer to an [InviteRequest]: the swarm keeps a hash of its secret.
	Token string `json:"Token,omitempty"`
}

// States of a [Guest].
const (
	GuestConnected    = "connected"
	GuestDisconnected = "disconnected" // it may come back
	GuestEnded        = "ended"
)

// A Guest is a machine or program that has joined by an invitation. GET /ovnd/guests lists all, also
// those whose access has ended. GET and DELETE /ovnd/guests/{id} take a name, an ID or the start of
// one.
type Guest struct {
	ID string `json:"ID"`
	// Name, OS and Version are what the guest says about itself, without control characters.
	Name         string `json:"Name"`
	OS           string `json:"OS,omitempty"`
	Version      string `json:"Version,omitempty"`
	Invitation   string `json:"Invitation"` // its name
	InvitationID string `json:"InvitationID"`
	State        string `json:"State"`
	// Ephemeral guests keep no identity, and end when they stop.
	Ephemeral bool      `json:"Ephemeral,omitempty"`
	Networks  []string  `json:"Networks"`
	JoinedAt  time.Time `json:"JoinedAt"`
	// JoinedFrom and From are the addresses of its first and its latest connection.
	JoinedFrom netip.Addr `json:"JoinedFrom"`
	From       netip.Addr `json:"From"`
	// Since is when it last connected or disconnected.
	Since time.Time `json:"Since"`
	// Manager is the host name of the manager of its latest connection.
	Manager   string    `json:"Manager"`
	ExpiresAt time.Time `json:"ExpiresAt,omitzero"`
	EndedAt   time.Time `json:"EndedAt,omitzero"`
	EndReason string    `json:"EndReason,omitempty"`
	// Addresses are those that it holds on networks.
	Addresses []netip.Addr `json:"Addresses,omitempty"`
	// Link is set by the manager to which the guest is connected.
	Link *GuestLink `json:"Link,omitempty"`
}

// A GuestLink is the connection between a guest and a manager. Rx and Tx have the guest's direction.
type GuestLink struct {
	// Path is "udp" or "tls": how packets travel now.
	Path string `json:"Path"`
	// RoundTrip in seconds. Only the guest measures it.
	RoundTrip float64 `json:"RoundTrip,omitempty"`
	// Drops counts the packets that this end has dropped, by reason. Reasons without any are absent.
	Drops map[string]uint64 `json:"Drops,omitempty"`
	Traffic
}

// GuestCounters are a manager's counters of guests since its start.
type GuestCounters struct {
	// Connected are the guests of this manager, by name.
	Connected []Guest `json:"Connected"`
	// Joins counts the connections that it has accepted, and Refused the others by reason.
	Joins   uint64            `json:"Joins"`
	Refused map[string]uint64 `json:"Refused"`
	// Total is the sum of all links, including those that have ended. It has no Path.
	Total GuestLink `json:"Total"`
}

// GuestStatus is the part of a [Status] that only guests have. Their Role is "guest", their NodeID is
// the guest's ID, and their State is "active", "pending" without a manager, or "error" after access
// has ended.
type GuestStatus struct {
	Invitation   string    `json:"Invitation"`
	InvitationID string    `json:"InvitationID"`
	ExpiresAt    time.Time `json:"ExpiresAt,omitzero"`
	// Networks are the names in the invitation.
	Networks []string `json:"Networks"`
	// Allow are the SERVICE:PORT to which its invitation is limited.
	Allow []string `json:"Allow,omitempty"`
	// Replace names the services whose place it may take.
	Replace []string `json:"Replace,omitempty"`
	// Manager is the address of the present connection; empty if there is none.
	Manager string    `json:"Manager,omitempty"`
	Link    GuestLink `json:"Link"`
	// Services are those that it can reach.
	Services []ReachableService `json:"Services"`
}

// A ReachableService is a service on one network. GET /ovnd/services?network=NAME lists those that
// this node or guest can reach.
type ReachableService struct {
	Name    string     `json:"Name"`
	Network string     `json:"Network"`
	Aliases []string   `json:"Aliases,omitempty"`
	VIP     netip.Addr `json:"VIP,omitzero"`
	// Ports are those that the service declares, such as "80/tcp": the targets of its published
	// ports, and those that its image exposes. Others can be reached too.
	Ports []string `json:"Ports"`
	// Tasks is the number of tasks that accept connections.
	Tasks int `json:"Tasks"`
	// Homes has those of its names, in lower case, that mean another network on this guest, with that network.
	Homes map[string]string `json:"Homes,omitempty"`
}

// ReplaceTarget is the answer to GET /ovnd/replaceable/{service}: what a program needs to take a
// service's place. The call fails if the caller may not take it, or somebody else has.
type ReplaceTarget struct {
	Service string `json:"Service"`
	// Networks are the names of the service's networks that the caller may use.
	Networks []string `json:"Networks"`
	// Env has the service's environment variables, as NAME=VALUE.
	Env []string `json:"Env"`
}

// ReplaceRequest is the body of POST /ovnd/replace. Until the request ends, a service's name, VIPs and
// published ports lead to a program of this machine, at the ports that clients ask for. The tasks keep the
// ports that the program does not serve. It is answered like a [ProxyRequest].
type ReplaceRequest struct {
	Service string `json:"Service"`
	// Sandbox is the ID of the sandbox in which the program runs, from an [AttachResponse]. Empty: the
	// program listens on 127.0.0.1 or ::1.
	Sandbox string `json:"Sandbox,omitempty"`
	// Reporter is a loopback address at which `ovnd run` answers each connection with the sockets of its
	// command. Without a sandbox only these are reached; without either, those of any program.
	Reporter netip.AddrPort `json:"Reporter,omitzero"`
	// Ports such as "80/tcp,53/udp" count as ports that the service declares.
	Ports string `json:"Ports,omitempty"`
}

// A Replacement says who has taken a service's place. GET /ovnd/replacements lists them on a manager.
type Replacement struct {
	Service   string `json:"Service"`
	ServiceID string `json:"ServiceID"`
	// By is the name of the guest, or the host name of the manager.
	By      string    `json:"By"`
	GuestID string    `json:"GuestID,omitempty"`
	Since   time.Time `json:"Since"`
}

// States of an [Instance].
const (
	InstanceStarting = "starting" // its application accepts no connections
	InstanceReady    = "ready"
	InstanceDraining = "draining" // it stops, and gets no new connections
)

// An Instance is a guest that serves a sidecar service. GET /ovnd/instances lists them on a manager.
type Instance struct {
	ID        string `json:"ID"`
	Service   string `json:"Service"`
	ServiceID string `json:"ServiceID"`
	// Guest is the guest's name.
	Guest   string `json:"Guest"`
	GuestID string `json:"GuestID"`
	// ManagerID is the ID of the node to which the guest is connected.
	ManagerID string    `json:"ManagerID,omitempty"`
	State     string    `json:"State"`
	Since     time.Time `json:"Since"`
}
