// Package sidecar has what a guest or a member needs to run beside an application, on every system: the
// options of `ovnd up` for that, the application's HTTP check, forwards that last as long as the process, the verdict
// on its health, and the server for the probes of Kubernetes.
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
	// DrainTimeout replaces [DefaultDrainTimeout], unless it is 0. With a negative value the sidecar does not wait.
	DrainTimeout time.Duration
	// StopDelay is how long the ports stay open after the signal to stop, even without a connection.
	StopDelay time.Duration
	// Forwards are as for [OpenForwards].
	Forwards []types.ForwardRequest
	// AllUsers opens the proxy of `up --proxy` to all users, without a password.
	AllUsers bool
	// IsSidecar is set if the process has an application to serve: a service, a forward or probes.
	IsSidecar bool
	// TokenFile is the file with a guest's invitation, or nil.
	TokenFile *TokenFile
	// Life is shared by all copies of the options. If it is nil, Judge does not remember that the process has started or is stopping.
	Life *Life
}

// Drain returns how long to wait for the application's connections.
func (o *Options) Drain() time.Duration { return max(cmp.Or(o.DrainTimeout, DefaultDrainTimeout), 0) }

// WaitsForInvitation reports whether a guest whose access has ended keeps running until its token file changes. A restart
// would read the same file and fail again, and the platform would back off before each further restart.
func (o *Options) WaitsForInvitation() bool { return o.IsSidecar && o.TokenFile != nil }

// A TokenFile can get another invitation while the guest runs.
type TokenFile struct {
	Path string
	// Read returns the file's invitation. It reports false if the file is missing, empty or half written.
	Read func() (Invitation, bool)
}

// An Invitation is a token, with the managers' addresses that replace the token's own.
type Invitation struct {
	Token    string
	Managers []string
}
