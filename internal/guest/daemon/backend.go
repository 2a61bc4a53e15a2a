// Package daemon serves a guest's calls for programs without an interface: proxies, forwards, exposed
// programs, ping, status and DNS. [Backend] has them for every system; a Linux node in guest mode uses it
// too. [Run] is the whole daemon of ovnd-guest, macOS and Windows, with its state directory, lock and socket.
package daemon

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/endpoint"
	"github.com/ovnd/ovnd/internal/endpoint/sessions"
	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/netutil/drops"
	"github.com/ovnd/ovnd/nat/connect"
)

// A Backend answers the API's calls for one guest. All methods are safe for concurrent use.
type Backend struct {
	*sessions.Hub                // OpenProxy, OpenForward, OpenExpose, Connect, ProxyEnv and OpenOwn
	drops         drops.Counters // of the hub

	client   *guest.Client
	stacks   *endpoint.Stacks
	log      *slog.Logger
	services []string // of which it is a sidecar; set before it serves calls

	stop     context.CancelFunc
	watching sync.WaitGroup
}

// NewBackend returns the backend of c. dir keeps the secret of the proxy's password, so that running
// programs can use it after a restart; if dir is empty each backend has a new one.
func NewBackend(c *guest.Client, dir string, log *slog.Logger) (*Backend, error) {
	secret, err := proxySecret(dir)
	if err != nil {
		return nil, fmt.Errorf("state directory: %w", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	b := &Backend{client: c, stacks: endpoint.NewStacks(c, c.Attach, log), log: log, stop: stop}
	b.Hub = sessions.New(sessions.Config{
		Secret: secret, Networks: b.networks, Names: b.stacks.Names(), Egress: b.egress, Expose: b.expose, Log: log, Drops: &b.drops,
	})
	b.watching.Go(func() {
		select {
		case <-c.Done():
			b.End(c.Err())
		case <-ctx.Done():
		}
	})
	return b, nil
}

func proxySecret(dir string) (string, error) {
	if dir == "" {
		return rand.Text(), nil
	}
	path := filepath.Join(dir, "proxy.secret")
	saved, err := os.ReadFile(path)
	unreadable := err != nil && !errors.Is(err, fs.ErrNotExist)
	if len(saved) > 0 || unreadable {
		return string(saved), err
	}
	secret := rand.Text()
	return secret, atomicfile.Write(path, []byte(secret))
}

// Close ends the sessions and releases their addresses. It does not close the guest's client. Further
// calls do nothing.
func (b *Backend) Close() {
	b.stop()
	b.watching.Wait()
	b.Hub.Close()
	b.stacks.Close()
}

// Reconnect implements [apicore.ReconnectBackend].
func (b *Backend) Reconnect(req types.ReconnectRequest) error {
	defer b.client.NetworkChanged()
	var errs []error
	if req.Proxy != "" {
		errs = append(errs, connect.SetProxy(req.Proxy, req.NoProxy))
	}
	if req.Manager != "" {
		errs = append(errs, b.client.SetManager(req.Manager))
	}
	return errors.Join(errs...)
}
