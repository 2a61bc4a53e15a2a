package faults

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/policy/fault"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// maxFaultAnswer limits the size of a node's answer, in bytes. A survey is the largest.
const maxFaultAnswer = 4 << 20

// A faultNode is a node that applies faults. Errors call it "it".
type faultNode interface {
	survey(ctx context.Context, f *fault.Fault) (fault.Survey, error)
	put(ctx context.Context, f *fault.Fault) (fault.Applied, error)
	// remove returns when the fault has ended there. It also ends the use of the node.
	remove(id string)
}

// leases returns one for this node, and for each other that is not down. None has the fault yet.
func (a *faultAPI) leases() ([]*faultLease, error) {
	others, err := a.OtherNodes()
	list := []*faultLease{{node: a.local, name: "this node", began: time.Now()}}
	for i := range others {
		if n := &others[i]; n.Status.State != swarm.NodeStateDown {
			list = append(list, a.leaseTo(n))
		}
	}
	return list, err
}

func (a *faultAPI) leaseTo(n *swarm.Node) *faultLease {
	return &faultLease{node: &remoteFaults{Client: a.Client, nodeID: n.ID}, nodeID: n.ID, name: "node " + n.Description.Hostname, began: time.Now()}
}

// remoteFaults is another node, with one connection for all calls.
type remoteFaults struct {
	*remote.Client
	nodeID string
	conn   net.Conn  // nil: none
	until  time.Time // the node may have the fault until then
}

func (r *remoteFaults) survey(ctx context.Context, f *fault.Fault) (survey fault.Survey, err error) {
	if err := r.connect(ctx); err != nil {
		return survey, err
	}
	req := faultRequest(http.MethodPost, SurveyPath)
	remote.SetJSON(req, f.Fault)
	err = r.call(req, time.Now().Add(fault.Lease), &survey)
	return survey, err
}

func (r *remoteFaults) put(ctx context.Context, f *fault.Fault) (applied fault.Applied, err error) {
	if err := r.connect(ctx); err != nil {
		return applied, err
	}
	req := faultRequest(http.MethodPut, Path+"/"+f.ID)
	remote.SetJSON(req, f.Fault)
	r.until = time.Now().Add(fault.Lease)
	if err = r.call(req, r.until, &applied); err == nil {
		r.until = time.Now().Add(fault.Lease) // the lease began between the request and its answer
	}
	return applied, err
}

// remove waits for the end of the lease if the node does not answer.
func (r *remoteFaults) remove(id string) {
	defer r.disconnect()
	ctx, cancel := context.WithDeadline(context.Background(), r.until)
	defer cancel()
	for ctx.Err() == nil {
		if r.connect(ctx) == nil && r.call(faultRequest(http.MethodDelete, Path+"/"+id), r.until, new(struct{})) == nil {
			return
		}
		backoff.Sleep(ctx, faultRenewal)
	}
}

func faultRequest(method, path string) *http.Request {
	return &http.Request{Method: method, Host: "node", URL: &url.URL{Path: path}, Header: http.Header{"Content-Type": {"application/json"}}}
}

func (r *remoteFaults) connect(ctx context.Context) error {
	if r.conn != nil {
		return nil
	}
	node, err := r.Swarm.GetNode(r.nodeID)
	if cerrdefs.IsNotFound(err) {
		return errors.New("it has left the swarm")
	}
	if err == nil {
		r.conn, err = r.Nodes.DialNode(ctx, &node)
	}
	return err
}

func (r *remoteFaults) disconnect() {
	if r.conn != nil {
		_ = r.conn.Close() // the answers have told what has arrived
		r.conn = nil
	}
}

// call sends a request, and waits for its answer until a deadline.
func (r *remoteFaults) call(req *http.Request, deadline time.Time, answer any) (err error) {
	conn := r.conn
	timeout := time.AfterFunc(time.Until(deadline), func() { _ = conn.Close() })
	defer func() {
		if !timeout.Stop() {
			err = channel.ErrNoAnswer
		}
		if err != nil {
			r.disconnect()
		}
	}()
	resp, _, err := remote.RoundTrip(conn, req) //nolint:bodyclose // it is read to its end, or conn is closed
	if err != nil {
		return err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxFaultAnswer))
	switch {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusOK:
		return json.Unmarshal(body, answer)
	}
	r.until = time.Now() // a node that refuses does not have the fault
	var refusal struct{ Message string }
	if json.Unmarshal(body, &refusal) != nil {
		return fmt.Errorf("it has answered with status %d", resp.StatusCode)
	}
	return errors.New(printable.Text(refusal.Message))
}
