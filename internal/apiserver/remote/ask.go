package remote

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"
	"golang.org/x/sync/errgroup"

	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/text/printable"
)

const (
	// parallelNodes is the number of nodes that a manager asks at a time.
	parallelNodes = 64
	// MaxAnswer limits the JSON of one node, in bytes.
	MaxAnswer = 64 << 20
)

// ErrOldNode means that another node does not know a route.
var ErrOldNode = errors.New("it runs an earlier version of ovnd: upgrade it")

// An Answer is the result of a request to another node.
type Answer[T any] struct {
	ID, Hostname string
	Value        *T    // nil after an error
	Err          error // its text calls the node "it"
}

// IsManager reports whether this node is a manager that can ask other nodes.
func (rm *Client) IsManager() bool {
	return rm.Swarm != nil && strings.HasSuffix(rm.Swarm.Status(), "/manager")
}

// OtherNodes returns the other nodes of the swarm, sorted by host name. Only a manager with a leader knows any.
func (rm *Client) OtherNodes() ([]swarm.Node, error) {
	if rm.Nodes == nil {
		return nil, nil
	}
	nodes, err := rm.Swarm.GetNodes(swarmbackend.NodeListOptions{})
	nodes = slices.DeleteFunc(nodes, func(n swarm.Node) bool { return n.ID == rm.Nodes.NodeID() })
	slices.SortFunc(nodes, func(a, b swarm.Node) int { return strings.Compare(a.Description.Hostname, b.Description.Hostname) })
	return nodes, err
}

// Ask gets a JSON document from each of nodes. timeout covers all nodes together, and limit is the maximum size of one
// document, in bytes. Ask replaces control characters in the documents' strings.
func Ask[T any](ctx context.Context, rm *Client, nodes []swarm.Node, target url.URL, timeout time.Duration, limit int64) []Answer[T] {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("%w within %v", channel.ErrNoAnswer, timeout))
	defer cancel()
	list := make([]Answer[T], len(nodes))
	var asking errgroup.Group
	asking.SetLimit(parallelNodes)
	for i := range nodes {
		asking.Go(func() error {
			a, value := &list[i], new(T)
			a.ID, a.Hostname = nodes[i].ID, nodes[i].Description.Hostname
			if a.Err = rm.getJSON(ctx, &nodes[i], target, limit, value); a.Err == nil {
				printable.Fields(value)
				a.Value = value
			}
			return nil
		})
	}
	_ = asking.Wait() // the list has the errors
	return list
}

func (rm *Client) getJSON(ctx context.Context, node *swarm.Node, target url.URL, limit int64, value any) error {
	return rm.Get(ctx, node, target, func(body io.Reader) error {
		err := json.NewDecoder(&rowLimiter{from: io.LimitReader(body, limit)}).Decode(value)
		if err == nil || errors.Is(err, errTooManyRows) {
			return err
		}
		return fmt.Errorf("its answer is incomplete: %w", err)
	})
}

// Get sends a GET request to another node, and passes the body of a successful response to read.
func (rm *Client) Get(ctx context.Context, node *swarm.Node, target url.URL, read func(io.Reader) error) error {
	return rm.Do(ctx, node, &http.Request{Method: http.MethodGet, URL: &target}, read)
}

// Do is Get for any request.
func (rm *Client) Do(ctx context.Context, node *swarm.Node, req *http.Request, read func(io.Reader) error) error {
	req.Host = "node"
	conn, err := rm.Nodes.DialNode(ctx, node)
	if err != nil {
		return err
	}
	defer rm.CloseWith(ctx, conn)()
	resp, _, err := RoundTrip(conn, req) //nolint:bodyclose // conn is closed
	switch {
	case err == nil && resp.StatusCode != http.StatusOK:
		return refusalOf(resp)
	case err == nil:
		err = read(resp.Body)
	}
	if err != nil && ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

// refusalOf returns the error in another node's response.
func refusalOf(resp *http.Response) error {
	if LacksRoute(resp) {
		return ErrOldNode
	}
	var body struct{ Message string }
	if json.NewDecoder(io.LimitReader(resp.Body, maxAnswerHeader)).Decode(&body) != nil || body.Message == "" {
		return fmt.Errorf("it answered with HTTP status %d", resp.StatusCode)
	}
	return Refusal{resp.StatusCode, body.Message}
}

// A Refusal is the error with which another node has answered.
type Refusal struct {
	Status  int    // of HTTP
	Message string // may have control characters
}

func (r Refusal) Error() string { return fmt.Sprintf("it answers %q", r.Message) }
