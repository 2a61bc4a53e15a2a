package client

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/api/types"
)

const (
	// faultEndTimeout limits the wait for the end of a fault. A manager waits 10 s for a node that does not answer.
	faultEndTimeout = 30 * time.Second
	// maxFaultNotices limits the messages that wait for [Fault.Wait]. Later ones are dropped.
	maxFaultNotices = 64
)

// A Fault is a network fault that is in force.
type Fault struct {
	types.Fault
	client  *Client
	session Session

	notices chan string
	ended   chan struct{} // closed after the last event
	reason  error         // why it has ended; nil: by the context of OpenFault

	endOnce sync.Once
	report  *types.FaultReport
	endErr  error
}

// OpenFault makes a fault, and returns when it is in force on all nodes. It lasts until ctx ends or it is closed,
// which the caller must do. The node has to be a manager.
func (c *Client) OpenFault(ctx context.Context, req types.FaultRequest) (*Fault, error) {
	answer, err := c.open(ctx, "/ovnd/faults", req)
	if err != nil {
		return nil, err
	}
	f := &Fault{
		client: c, session: Session{body: answer, in: json.NewDecoder(answer)},
		notices: make(chan string, maxFaultNotices), ended: make(chan struct{}),
	}
	if err := f.session.in.Decode(&f.Fault); err != nil {
		_ = answer.Close() // nothing was written to it
		return nil, fmt.Errorf("answer to /ovnd/faults: %w", err)
	}
	go f.follow(ctx)
	return f, nil
}

// follow reads the manager's events, so that End knows of an early end without a call of Wait.
func (f *Fault) follow(ctx context.Context) {
	defer close(f.ended)
	f.reason = f.session.Wait(ctx, func(text string) {
		select {
		case f.notices <- text:
		default:
		}
	})
}

// Wait returns when the fault has ended: nil if ctx or that of OpenFault has ended before, else the reason. Until then
// it calls notice with the manager's messages, such as that a node does not answer. Calling it is optional.
func (f *Fault) Wait(ctx context.Context, notice func(string)) error {
	for {
		select {
		case text := <-f.notices:
			notice(text)
		case <-ctx.Done():
			return nil
		case <-f.ended:
			for len(f.notices) > 0 {
				notice(<-f.notices)
			}
			if ctx.Err() != nil {
				return nil
			}
			return f.reason
		}
	}
}

// End ends the fault, and returns its counts when it has ended on all nodes. It fails if the fault has not held all the
// time: it has ended early, or a node that runs an end has been without it. If the context of OpenFault has ended, there
// are no counts. Further calls return the same.
func (f *Fault) End() (types.FaultReport, error) {
	f.endOnce.Do(func() { f.report, f.endErr = f.end() })
	return *cmp.Or(f.report, new(types.FaultReport)), f.endErr
}

func (f *Fault) end() (*types.FaultReport, error) {
	defer f.session.Close() //nolint:errcheck // nothing was written to it
	ctx, cancel := context.WithTimeout(context.Background(), faultEndTimeout)
	defer cancel()
	report, err := call[*types.FaultReport](ctx, f.client, http.MethodDelete, "/ovnd/faults/"+url.PathEscape(f.ID)+"?report=1", nil)
	if cerrdefs.IsNotFound(err) { // it has ended before
		return nil, f.Wait(ctx, func(string) {})
	}
	return report, err
}

// Close is [Fault.End] without the counts.
func (f *Fault) Close() error {
	_, err := f.End()
	return err
}
