package api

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

	"github.com/ovnd/ovnd/internal/control/channel"
	"github.com/ovnd/ovnd/internal/util/printable"
)

const (
	// parallelNodes is the number of nodes that a manager asks at a time.
	parallelNodes = 64
	// maxNodeAnswer limits the JSON of one node, in bytes.
	maxNodeAnswer = 64 << 20
	// maxCounters limits the counters of one node, in bytes.
	maxCounters = 16 << 20
)

// A nodeAnswer is the result of a request to another node.
type nodeAnswer[T any] struct {
	id, hostname string
	value        *T    // nil after an error
	err          error // its text calls the node "it"
}

// isManager reports whether this node is a manager that can ask other nodes.
func (rm *forwarder) isManager() bool {
	return rm.swarm != nil && rm.nodes != nil && strings.HasSuffix(rm.swarm.Status(), "/manager")
}

// otherNodes returns the other nodes of the swarm, sorted by host name. Only a manager with a leader knows any.
func (rm *forwarder) otherNodes() ([]swarm.Node, error) {
	if rm.nodes == nil {
		return nil, nil
	}
	nodes, err := rm.swarm.GetNodes(swarmbackend.NodeListOptions{})
	nodes = slices.DeleteFunc(nodes, func(n swarm.Node) bool { return n.ID == rm.nodes.NodeID() })
	slices.SortFunc(nodes, func(a, b swarm.Node) int { return strings.Compare(a.Description.Hostname, b.Description.Hostname) })
	return nodes, err
}

// askNodes gets a JSON document from each of some nodes. timeout is for all of them together,
// and limit is the size of one document, in bytes. The texts in the documents are printable.
func askNodes[T any](ctx context.Context, rm *forwarder, nodes []swarm.Node, target url.URL, timeout time.Duration, limit int64) []nodeAnswer[T] {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("%w within %v", channel.ErrNoAnswer, timeout))
	defer cancel()
	list := make([]nodeAnswer[T], len(nodes))
	var asking errgroup.Group
	asking.SetLimit(parallelNodes)
	for i := range nodes {
		asking.Go(func() error {
			a, value := &list[i], new(T)
			a.id, a.hostname = nodes[i].ID, nodes[i].Description.Hostname
			if a.err = rm.getJSON(ctx, &nodes[i], target, limit, value); a.err == nil {
				printable.Fields(value)
				a.value = value
			}
			return nil
		})
	}
	_ = asking.Wait() // the list has the errors
	return list
}

func (rm *forwarder) getJSON(ctx context.Context, node *swarm.Node, target url.URL, limit int64, value any) error {
	return rm.get(ctx, node, target, func(body io.Reader) error {
		err := json.NewDecoder(&rowLimiter{from: io.LimitReader(body, limit)}).Decode(value)
		if err == nil || errors.Is(err, errTooManyRows) {
			return err
		}
		return fmt.Errorf("its answer is incomplete: %w", err)
	})
}

// get sends a GET request to another node, and passes the body of a successful response to read.
func (rm *forwarder) get(ctx context.Context, node *swarm.Node, target url.URL, read func(io.Reader) error) error {
	conn, err := rm.nodes.DialNode(ctx, node)
	if err != nil {
		return err
	}
	defer rm.closeWith(ctx, conn)()
	resp, _, err := roundTrip(conn, &http.Request{Method: http.MethodGet, Host: "node", URL: &target}) //nolint:bodyclose // conn is closed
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
	var body struct{ Message string }
	if json.NewDecoder(io.LimitReader(resp.Body, maxAnswerHeader)).Decode(&body) != nil || body.Message == "" {
		return fmt.Errorf("it answers with status %d", resp.StatusCode)
	}
	return fmt.Errorf("it answers %q", body.Message)
}
