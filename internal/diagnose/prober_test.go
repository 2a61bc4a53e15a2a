package diagnose

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/discovery/resolver"
	"github.com/ovnd/ovnd/internal/guest/endpoint"
	"github.com/ovnd/ovnd/internal/host/neterr"
	"github.com/ovnd/ovnd/internal/model/directory"
)

type noNetworks struct{ endpoint.Networks }

func (noNetworks) IsDefault() bool { return false }

func (noNetworks) Snapshots(context.Context) ([]*directory.Snapshot, error) { return nil, nil }

// sandboxSource returns a source on no network. Every name has n addresses, and every dial fails with err.
func sandboxSource(n int, err error) *Prober {
	return &Prober{
		Endpoint: &endpoint.Endpoint{Networks: noNetworks{}, Names: resolver.New(resolver.Config{Store: directory.NewStore()})},
		Sandbox: &Sandbox{
			Hosts: func(string) []netip.Addr { return nil },
			Lookup: func(context.Context, string) (addrs []netip.Addr, _ error) {
				for i := range n {
					addrs = append(addrs, netip.AddrFrom4([4]byte{192, 0, 2, byte(i)}))
				}
				return addrs, nil
			},
			Dial: func(context.Context, string, netip.AddrPort) (net.Conn, error) { return nil, err },
		},
	}
}

var request = types.CheckRequest{Host: "example.com", Port: 80, Protocol: "tcp"}

func TestOutcomes(t *testing.T) {
	for err, want := range map[error]Outcome{
		syscall.ECONNREFUSED:     Refused,
		neterr.Denied("a rule"):  Denied,
		context.DeadlineExceeded: Silent,
		syscall.ETIMEDOUT:        Silent,
		syscall.ENETUNREACH:      Failed,
	} {
		trace, traceErr := sandboxSource(1, err).Trace(t.Context(), request)
		if traceErr != nil || len(trace.Attempts) != 1 || trace.Attempts[0].Outcome != want {
			t.Errorf("%v: trace %+v, error %v; want %s", err, trace, traceErr, want)
		}
	}
}

func TestAttemptsAreLimited(t *testing.T) {
	trace, err := sandboxSource(maxAttempts+3, syscall.ECONNREFUSED).Trace(t.Context(), request)
	if err != nil || len(trace.Attempts) != maxAttempts || trace.Untried != 3 {
		t.Errorf("trace %+v, error %v", trace, err)
	}
}

// A source without a socket must not blame the destination.
func TestSourceError(t *testing.T) {
	want := SourceError{errors.New("too old")}
	if trace, err := sandboxSource(1, want).Trace(t.Context(), request); !errors.Is(err, want) {
		t.Errorf("trace %+v, error %v", trace, err)
	}
}
