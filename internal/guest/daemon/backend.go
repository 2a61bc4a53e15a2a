// Package daemon serves a guest's calls for programs without an interface: proxies, forwards, exposed
// programs, ping, status and DNS. [Backend] has them for every system; a Linux node in guest mode uses it
// too. [Run] is the whole daemon of ovnd-guest, macOS and Windows, with its state directory, lock and socket.
//
// If a new invitation makes a second guest, containers and sandboxes keep the old invitation while any of them runs.
// The old connections end when that invitation is removed, or when their swarm has not answered for 2 minutes, or for
// 10 s if it was already away. A guest keeps up to 64 former invitations.
//
// On Windows run/ovnd.sock is an ordinary file, with the daemon's port on 127.0.0.1 and two secrets. Commands and the
// daemon authenticate each other with these secrets, which are new at each start.
package daemon

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/dataplane/drops"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/statedir"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest/sidecar"
	"github.com/ovnd/ovnd/internal/tcp/httpconnect"
)

// A Backend answers the API's calls for one guest. All methods are safe for concurrent use.
type Backend struct {
	*sessions.Hub                // OpenProxy, OpenForward, OpenExpose, Connect, ProxyEnv and OpenOwn
	drops         drops.Counters // of the hub

	log      *slog.Logger
	names    *resolver.Server // of the hub
	current  atomic.Pointer[link]
	refusal  atomic.Pointer[error] // why the invitation in the token file is not in use; nil: it is
	forwards forwardHealth

	// These are set before it serves calls.
	options   sidecar.Options
	services  map[string]uint16 // of which it is a sidecar
	sandboxes Sandboxes         // nil in a program without sandboxes

	ctx      context.Context // ends with Close
	stop     context.CancelFunc
	work     sync.WaitGroup
	draining sync.Once

	mu     sync.Mutex
	former []*link          // oldest first; see links.go
	dns    *resolver.Server // of `up --dns`; nil: none
}

// NewBackend returns the backend of c. dir keeps the secret of the proxy's password, so that running
// programs can use it after a restart; if dir is empty each backend has a new one.
func NewBackend(c *guest.Client, dir string, options sidecar.Options, log *slog.Logger) (*Backend, error) {
	secret, err := proxySecret(dir)
	if err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	b := &Backend{log: log, options: options, names: resolver.New(resolver.Config{Store: c.Store(), Log: log})}
	b.ctx, b.stop = context.WithCancel(context.Background())
	b.Hub = sessions.New(sessions.Config{
		Secret: secret, Networks: b.networks, Names: b.names, Egress: b.egress, Expose: b.expose, Log: log, Drops: &b.drops,
	})
	b.SetAllUsers(options.AllUsers)
	first := b.newLink(c)
	b.current.Store(first)
	b.watchEnd(first)
	return b, nil
}

func proxySecret(dir string) (string, error) {
	if dir == "" {
		return rand.Text(), nil
	}
	path := statedir.ProxySecret.In(dir)
	saved, err := os.ReadFile(path)
	unreadable := err != nil && !errors.Is(err, fs.ErrNotExist)
	const minLength = 26 // of rand.Text. Others could guess a part of a secret, or zeros
	if len(bytes.Trim(saved, "\x00")) >= minLength || statedir.HasForeignText(path) && len(saved) > 0 || unreadable {
		return string(saved), err
	}
	secret := rand.Text()
	return secret, atomicfile.Write(path, []byte(secret))
}

// Close ends the sessions and releases their addresses. The caller then closes [Backend.Client]. Further
// calls do nothing.
func (b *Backend) Close() {
	b.mu.Lock()
	b.stop() // no changeover begins after it
	b.mu.Unlock()
	b.work.Wait()
	b.Hub.Close()
	b.link().sidecars.Stop()
	b.link().stacks.Close()
}

// Reconnect implements [apicore.ReconnectBackend].
func (b *Backend) Reconnect(req types.ReconnectRequest) error {
	defer b.Client().NetworkChanged()
	var errs []error
	if req.Proxy != "" {
		errs = append(errs, httpconnect.SetProxy(req.Proxy, req.NoProxy))
	}
	if req.Manager != "" {
		errs = append(errs, b.Client().SetManager(req.Manager))
	}
	return errors.Join(errs...)
}
