package ovnet

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ovnd/ovnd/internal/guest"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/model/directory"
)

// ErrEnded is wrapped by all errors after the guest's access has ended: its invitation has expired
// or was removed, or the guest was removed. The error's text says which.
var ErrEnded = guest.ErrEnded

// Config describes a guest. It needs Token, or a Dir that has joined before.
type Config struct {
	// Token is an invitation, as "ovnd invite create -q" prints it. Treat it as a password.
	Token string
	// Managers are HOST[:PORT] addresses to use instead of those in the token.
	Managers []string
	// Hostname identifies the guest in "ovnd guest ls". The default is the machine's name.
	// It is no DNS name: see [Net.Listen].
	Hostname string
	// Networks chooses among the invitation's networks, by name or ID. Names are looked up in
	// this order, and listeners are on the first by default. Empty means all, by name.
	Networks []string
	// Dir keeps the guest's private key, so that the next Join is the same guest and needs
	// neither a token nor another use of the invitation. It is created if necessary, and is for
	// one guest at a time. Without it nothing is written, and the guest ends with Close.
	Dir string
	// Log gets connections to managers and their losses. Nil discards.
	Log *slog.Logger
}

// A Net is a guest on the networks of one invitation. All methods are safe for concurrent use.
type Net struct {
	client   *guest.Client
	stacks   *endpoint.Stacks
	networks endpoint.Selection
	endpoint endpoint.Endpoint
	http     *http.Transport
	closing  sync.Once
}

// Join connects to a manager, and returns when the networks can be used. ctx limits only this
// call, which gives up after 20 s. The caller must close the Net.
//
// A guest that has joined before (see [Config.Dir]) is returned after 2 s even if no manager
// answers. It keeps trying, and its calls fail until then.
func Join(ctx context.Context, cfg Config) (*Net, error) {
	hasJoined := cfg.Dir != "" && guest.HasState(cfg.Dir)
	if cfg.Token == "" && !hasJoined {
		return nil, errors.New(`ovnet: Config.Token is empty: "ovnd invite create" on a manager prints one`)
	}
	client, err := guest.Join(ctx, guest.Config{
		Token: cfg.Token, Managers: slices.Clone(cfg.Managers), Dir: cfg.Dir,
		Hostname: cfg.Hostname, Version: version(), Log: cfg.Log,
	})
	if err != nil {
		return nil, fmt.Errorf("ovnet: join: %w", err)
	}
	n := &Net{client: client, stacks: endpoint.NewStacks(byName{client}, client.Attach, cfg.Log)}
	n.networks = n.stacks.Select(slices.Clone(cfg.Networks))
	n.endpoint = endpoint.Endpoint{Networks: n.networks, Names: n.stacks.Names()}
	n.http = &http.Transport{ // as http.DefaultTransport, without a proxy
		DialContext:           n.DialContext,
		ForceAttemptHTTP2:     true,
		MaxIdleConns:          100,
		IdleConnTimeout:       90 * time.Second,
		TLSHandshakeTimeout:   10 * time.Second,
		ExpectContinueTimeout: time.Second,
	}
	if err := n.check(ctx, cfg.Networks); err != nil {
		_ = n.Close()
		return nil, fmt.Errorf("ovnet: join: %w", err)
	}
	return n, nil
}

// check returns an error if access has ended, or a chosen network is not in the invitation.
func (n *Net) check(ctx context.Context, networks []string) error {
	if len(networks) == 0 || !n.client.Connected() {
		return n.client.Err()
	}
	_, err := n.networks.Snapshots(ctx)
	return err
}

// byName is a guest whose default networks are in the order of their names, as [Config.Networks] says.
type byName struct{ *guest.Client }

// Networks implements [endpoint.Link].
func (c byName) Networks(ctx context.Context, terms []string) ([]*directory.Snapshot, error) {
	list, err := c.Client.Networks(ctx, terms)
	if len(terms) == 0 {
		slices.SortStableFunc(list, func(a, b *directory.Snapshot) int { return strings.Compare(a.Name, b.Name) })
	}
	return list, err
}

// version returns the version of this module in the running program.
func version() string {
	if info, ok := debug.ReadBuildInfo(); ok {
		for _, m := range append([]*debug.Module{&info.Main}, info.Deps...) {
			if m.Path == "github.com/ovnd/ovnd" {
				return "ovnet " + m.Version
			}
		}
	}
	return "ovnet"
}

// Networks returns the names of the networks that the guest uses now, in the order of name lookups.
func (n *Net) Networks(ctx context.Context) ([]string, error) {
	list, err := n.networks.Snapshots(ctx)
	return endpoint.NetworkNames(list), err
}

// Resolver returns a resolver for the names that tasks on the networks see: services, tasks.NAME,
// containers, SRV and PTR records. It answers without a round trip. Like every resolver of package
// net it also reads the machine's hosts file, which [Net.DialContext] does not.
func (n *Net) Resolver() *net.Resolver { return n.endpoint.Resolver() }

// HTTPClient returns a new client whose requests go to the networks. All clients of a Net share one
// *[http.Transport]: clone it before changing it.
func (n *Net) HTTPClient() *http.Client { return &http.Client{Transport: n.http} }

// Done returns a channel that is closed when the guest's access has ended, or the Net was closed.
// All connections and listeners then fail. A lost connection to a manager does not close it.
func (n *Net) Done() <-chan struct{} { return n.client.Done() }

// Err returns why Done is closed, or nil. After Close it is [net.ErrClosed].
func (n *Net) Err() error { return n.client.Err() }

// Close resets the open connections, closes the listeners, releases the guest's names and addresses,
// and ends its goroutines. Data that was written to a connection before its own Close gets up to 2 s
// to arrive, so call this before the program exits. Further calls do nothing.
func (n *Net) Close() error { return n.end(n.client.Close) }

// Leave is like Close, and also ends the guest for good and removes its key from [Config.Dir].
// After Close it does nothing.
func (n *Net) Leave() error { return n.end(n.client.Leave) }

func (n *Net) end(closeClient func() error) (err error) {
	n.closing.Do(func() {
		n.http.CloseIdleConnections()
		n.stacks.Close()
		err = closeClient()
	})
	return err
}
