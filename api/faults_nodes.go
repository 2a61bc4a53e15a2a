package api

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"sync"
	"time"

	cerrdefs "github.com/containerd/errdefs"
	"github.com/moby/moby/api/types/swarm"

	"github.com/ovnd/ovnd/internal/backoff"
	"github.com/ovnd/ovnd/internal/channel"
	"github.com/ovnd/ovnd/internal/fault"
	"github.com/ovnd/ovnd/internal/printable"
)

const (
	// faultRenewal is how often a manager renews the leases of a fault, and looks for new nodes.
	faultRenewal = 500 * time.Millisecond
	// maxFaultNotices limits the messages that wait for a client. Later ones are dropped.
	maxFaultNotices = 64
)

var errFaultEnded = errors.New("the fault was ended")

// A faultNode is a node that applies faults. Errors call it "it".
type faultNode interface {
	put(ctx context.Context, f *fault.Fault) (fault.Applied, error)
	// remove returns when the fault has ended there.
	remove(id string)
}

// A faultSession keeps a fault in force on all nodes, with a goroutine for each. It implements
// [apicore.ProxySession].
type faultSession struct {
	api     *faultAPI
	fault   *fault.Fault
	ctx     context.Context
	cancel  context.CancelFunc
	lenders sync.WaitGroup
	notices chan string
}

// A firstAnswer is the result of lending a fault to a node for the first time.
type firstAnswer struct {
	fault.Applied
	err error
}

func (a *faultAPI) newSession(ctx context.Context, f *fault.Fault) *faultSession {
	s := &faultSession{api: a, fault: f, notices: make(chan string, maxFaultNotices)}
	s.ctx, s.cancel = context.WithCancel(ctx)
	return s
}

// start returns when all nodes that are up have the fault, or one has refused it. known says for each end whether
// a node knows something with its name.
func (s *faultSession) start() (known [2]bool, err error) {
	others, err := s.api.otherNodes()
	if err != nil {
		return known, err
	}
	answers := make(chan firstAnswer, 1+len(others))
	s.lenders.Go(func() { s.lend(s.api.local, "this node", answers) })
	awaited, served := 1, make(map[string]bool)
	for i := range others {
		if n := &others[i]; n.Status.State != swarm.NodeStateDown {
			s.lendTo(n, answers)
			awaited, served[n.ID] = awaited+1, true
		}
	}
	for range awaited {
		answer := <-answers
		if answer.err != nil {
			return known, cerrdefs.ErrUnavailable.WithMessage(answer.err.Error())
		}
		known = [2]bool{known[0] || answer.Known[0], known[1] || answer.Known[1]}
	}
	s.lenders.Go(func() { s.followNodes(served) })
	s.api.sessions.Store(s.fault.ID, s)
	return known, nil
}

// followNodes lends the fault to the nodes that join the swarm or come up.
func (s *faultSession) followNodes(served map[string]bool) {
	for backoff.Sleep(s.ctx, faultRenewal) {
		others, _ := s.api.otherNodes() // none without a leader
		for i := range others {
			if n := &others[i]; n.Status.State == swarm.NodeStateReady && !served[n.ID] {
				served[n.ID] = true
				s.lendTo(n, nil)
			}
		}
	}
}

func (s *faultSession) lendTo(n *swarm.Node, first chan<- firstAnswer) {
	s.lenders.Go(func() {
		s.lend(&remoteFaults{forwarder: s.api.forwarder, nodeID: n.ID}, "node "+n.Description.Hostname, first)
	})
}

// lend keeps the fault in force on a node until the session ends, and then ends it there. first gets the first
// answer, unless it is nil. The client is told of each later change.
func (s *faultSession) lend(node faultNode, name string, first chan<- firstAnswer) {
	defer node.remove(s.fault.ID)
	failed := false
	for again := true; again; again = backoff.Sleep(s.ctx, faultRenewal) {
		applied, err := node.put(s.ctx, s.fault)
		if err != nil {
			err = fmt.Errorf("%s cannot apply the fault: %w", name, err)
		}
		switch {
		case first != nil:
			first <- firstAnswer{applied, err}
			first = nil
		case s.ctx.Err() != nil:
		case err != nil && !failed:
			s.tell(err.Error())
		case applied.New:
			s.tell(name + " was without the fault, and has it now")
		}
		failed = err != nil
	}
}

func (s *faultSession) tell(text string) {
	select {
	case s.notices <- printable.Text(text):
	default:
	}
}

func (s *faultSession) Notices() <-chan string { return s.notices }
func (s *faultSession) Done() <-chan struct{}  { return s.ctx.Done() }
func (s *faultSession) Err() error             { return errFaultEnded }

// Close returns when the fault has ended on all nodes. It may be called several times.
func (s *faultSession) Close() {
	s.cancel()
	s.lenders.Wait()
	s.api.sessions.Delete(s.fault.ID)
}

// remoteFaults is another node, with one connection for all calls.
type remoteFaults struct {
	*forwarder
	nodeID string
	conn   net.Conn  // nil: none
	until  time.Time // the node may have the fault until then
}

func (r *remoteFaults) put(ctx context.Context, f *fault.Fault) (applied fault.Applied, err error) {
	if err := r.connect(ctx); err != nil {
		return applied, err
	}
	req := faultRequest(http.MethodPut, f.ID)
	setJSON(req, f.Fault)
	r.until = time.Now().Add(fault.Lease)
	if err = r.call(req, &applied); err == nil {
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
		if r.connect(ctx) == nil && r.call(faultRequest(http.MethodDelete, id), new(struct{})) == nil {
			return
		}
		backoff.Sleep(ctx, faultRenewal)
	}
}

func faultRequest(method, id string) *http.Request {
	return &http.Request{Method: method, Host: "node", URL: &url.URL{Path: faultsPath + "/" + id}, Header: http.Header{"Content-Type": {"application/json"}}}
}

func (r *remoteFaults) connect(ctx context.Context) error {
	if r.conn != nil {
		return nil
	}
	node, err := r.swarm.GetNode(r.nodeID)
	if cerrdefs.IsNotFound(err) {
		return errors.New("it has left the swarm")
	}
	if err == nil {
		r.conn, err = r.nodes.DialNode(ctx, &node)
	}
	return err
}

func (r *remoteFaults) disconnect() {
	if r.conn != nil {
		_ = r.conn.Close() // the answers have told what has arrived
		r.conn = nil
	}
}

// call sends a request, and waits for its answer until the lease ends.
func (r *remoteFaults) call(req *http.Request, answer any) (err error) {
	conn := r.conn
	timeout := time.AfterFunc(time.Until(r.until), func() { _ = conn.Close() })
	defer func() {
		if !timeout.Stop() {
			err = channel.ErrNoAnswer
		}
		if err != nil {
			r.disconnect()
		}
	}()
	resp, _, err := roundTrip(conn, req) //nolint:bodyclose // it is read to its end, or conn is closed
	if err != nil {
		return err
	}
	body, err := io.ReadAll(io.LimitReader(resp.Body, maxAnswerHeader))
	switch {
	case err != nil:
		return err
	case resp.StatusCode == http.StatusOK:
		return json.Unmarshal(body, answer)
	}
	r.until = time.Now() // a node that refuses does not have the fault
	var refusal struct{ Message string }
	if resp.StatusCode == http.StatusNotFound || json.Unmarshal(body, &refusal) != nil {
		return errors.New("it runs an earlier version of ovnd: upgrade it")
	}
	return errors.New(printable.Text(refusal.Message))
}
