// Package sidecar has what a guest or a member needs to run beside an application, on every system: the
// options of `ovnd up` for that, the application's HTTP check, forwards that last as long as the process, and
// the server for the probes of Kubernetes.
package sidecar

import (
	"cmp"
	"time"

	"github.com/ovnd/ovnd/api/types"
)

// DefaultDrainTimeout is how long a sidecar that stops waits for its application's connections.
const DefaultDrainTimeout = 8 * time.Second

// Options configure a sidecar. The zero value has the defaults.
type Options struct {
	// Checks has the HTTP checks by service. Other applications only have to accept connections.
	Checks map[string]Check
	// DrainTimeout replaces [DefaultDrainTimeout], unless it is 0. A negative one does not wait.
	DrainTimeout time.Duration
	// Forwards are as for [OpenForwards].
	Forwards []types.ForwardRequest
	// AllUsers opens the proxy of `up --proxy` to all users, without a password.
	AllUsers bool
	// HasNewInvitation reports whether a guest whose access has ended could join again. It may be nil.
	HasNewInvitation func() bool
}

// Drain returns how long to wait for the application's connections.
func (o *Options) Drain() time.Duration { return max(cmp.Or(o.DrainTimeout, DefaultDrainTimeout), 0) }
