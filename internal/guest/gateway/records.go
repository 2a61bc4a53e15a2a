package gateway

import (
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net/netip"
	"strings"
	"time"

	"github.com/ovnd/ovnd/internal/guest/wire"
	"github.com/ovnd/ovnd/internal/model"
)

// The names of records and leases. Raft keeps them unique, which decides between managers: a record has
// its number in the name, so two guests cannot both be an invitation's last one.
const (
	invitationPrefix  = "ovnd/invitation/" // NAME/NUMBER
	guestPrefix       = "ovnd/guest/"      // INVITATION-ID/NUMBER
	endpointPrefix    = "ovnd-guest-"      // GUEST-ID-KEY
	replacementPrefix = "ovnd-replace-"    // SERVICE-ID
	instancePrefix    = "ovnd-instance-"   // a hash of the IDs of service and guest
	barrierName       = "ovnd/barrier"     // see barrier.go
)

// An invitation is stored as JSON. Values in the registry never change: a new one replaces them.
type invitation struct {
	ID, Name          string
	Number            int    // among the invitations of this name
	Key               []byte // seed of the Ed25519 key by which guests know the managers
	SecretHash        []byte // SHA-256
	Networks, Replace []string
	Services          []string `json:",omitempty"` // of which guests may be instances
	Allow             []grant  `json:",omitempty"` // empty: all of the networks
	Uses              int      `json:",omitempty"`
	Bandwidth         int64    `json:",omitempty"`
	Created           time.Time
	Expires, Removed  time.Time `json:",omitzero"`

	record model.Record
	cert   func() *tls.Certificate
}

func (i *invitation) recordName() string {
	return fmt.Sprintf("%s%s/%d", invitationPrefix, strings.ToLower(i.Name), i.Number)
}

// end returns when and why the invitation has ended. The reason is empty if it has not.
func (i *invitation) end(now time.Time) (at time.Time, reason string) {
	expired := !i.Expires.IsZero() && !now.Before(i.Expires)
	switch {
	case !i.Removed.IsZero() && (!expired || i.Removed.Before(i.Expires)):
		return i.Removed, fmt.Sprintf("invitation %s was removed", i.Name)
	case expired:
		return i.Expires, fmt.Sprintf("invitation %s %s", i.Name, wire.ReasonExpired)
	}
	return time.Time{}, ""
}

func (i *invitation) live(now time.Time) bool {
	_, reason := i.end(now)
	return reason == ""
}

// A guest is stored like an invitation. It has a record for each invitation that it has had: see renew.go.
type guest struct {
	KeyID             string `json:"ID"`
	ID                string `json:"GuestID,omitempty"` // missing: KeyID
	Renewals          int    `json:",omitempty"`        // before this record
	InvitationID      string
	Number            int // among the invitation's guests, from 1
	Name, OS, Version string
	Ephemeral         bool `json:",omitempty"`
	Joined            time.Time
	JoinedFrom        netip.Addr

	// Of its latest connection.
	Connected            bool `json:",omitempty"`
	Since                time.Time
	From                 netip.Addr
	Manager, ManagerName string
	Revision             int  `json:",omitempty"` // only 0.12 reads it
	Sidecar              bool `json:",omitempty"`

	Ended     time.Time `json:",omitzero"`
	EndReason string    `json:",omitempty"`
	// Final means that the guest has left or was removed, perhaps after its invitation had expired.
	Final bool `json:",omitempty"`

	record  model.Record
	arrived time.Time // when this manager got this version
}

func (g *guest) recordName() string {
	return fmt.Sprintf("%s%s/%d", guestPrefix, g.InvitationID, g.Number)
}

// end returns when and why the guest's access has ended. The reason is empty if it has not. inv is its
// invitation, or nil if that is gone.
func (g *guest) end(inv *invitation, now time.Time) (at time.Time, reason string) {
	onlyExpired := inv != nil && !g.Final && !g.Ended.IsZero() && g.Ended.Equal(inv.Expires) // the manager's clock may have been ahead
	switch {
	case g.EndReason != "" && !onlyExpired:
		return g.Ended, g.EndReason
	case inv == nil:
		return g.Since, "its invitation is gone"
	}
	return inv.end(now)
}

// A holder is the data of a lease.
type holder struct {
	Guest    string `json:",omitempty"` // ID
	Endpoint string `json:",omitempty"` // key, for the address of a guest's endpoint
	// Manager is the ID of the node that serves a replacement, or whose own sandbox has the address.
	Manager string `json:",omitempty"`
	// Of a replacement.
	ServiceID, Service, By string `json:",omitempty"`
	// Instance means that the guest serves beside the service's tasks and other instances.
	Instance bool `json:",omitempty"`
}

// leaseName returns the name of the holder's lease for a service. A service has one replacement, and one
// instance for each guest. Two IDs are too long for a name.
func (h holder) leaseName(serviceID string) string {
	if !h.Instance {
		return replacementPrefix + serviceID
	}
	sum := sha256.Sum256([]byte(serviceID + "/" + h.Guest))
	return fmt.Sprintf("%s%x", instancePrefix, sum[:16])
}

type lease struct {
	model.Lease
	holder
}
