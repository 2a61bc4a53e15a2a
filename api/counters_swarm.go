package api

import (
	"context"
	"encoding/json"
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

	"github.com/ovnd/ovnd/api/types"
)

const (
	// countersTimeout limits the wait for the counters of all other nodes, and parallelNodes the number of
	// nodes that are asked at a time.
	countersTimeout = 2 * time.Second
	parallelNodes   = 64
	// maxCounters limits the answer of one node, in bytes.
	maxCounters = 16 << 20
)

// otherCounters asks the other nodes for their counters. Only a manager with a leader knows any.
func (rm *forwarder) otherCounters(ctx context.Context) []types.NodeCounters {
	if rm.nodes == nil {
		return nil
	}
	nodes, _ := rm.swarm.GetNodes(swarmbackend.NodeListOptions{})
	nodes = slices.DeleteFunc(nodes, func(n swarm.Node) bool { return n.ID == rm.nodes.NodeID() })
	ctx, cancel := context.WithTimeoutCause(ctx, countersTimeout, fmt.Errorf("it does not answer within %v", countersTimeout))
	defer cancel()
	list := make([]types.NodeCounters, len(nodes))
	var asking errgroup.Group
	asking.SetLimit(parallelNodes)
	for i := range nodes {
		asking.Go(func() error {
			c, err := rm.countersOf(ctx, &nodes[i])
			list[i] = types.NodeCounters{NodeID: nodes[i].ID, Hostname: nodes[i].Description.Hostname, Counters: c}
			if err != nil {
				list[i].Error = err.Error()
			}
			return nil
		})
	}
	_ = asking.Wait() // the list has the errors
	slices.SortFunc(list, func(a, b types.NodeCounters) int { return strings.Compare(a.Hostname, b.Hostname) })
	return list
}

func (rm *forwarder) countersOf(ctx context.Context, node *swarm.Node) (*types.Counters, error) {
	conn, err := rm.nodes.DialNode(ctx, node)
	if err != nil {
		return nil, err
	}
	defer rm.closeWith(ctx, conn)()
	resp, _, err := roundTrip(conn, &http.Request{Method: http.MethodGet, Host: "node", URL: &url.URL{Path: countersPath}}) //nolint:bodyclose // conn is closed
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("it answers with status %d", resp.StatusCode)
	}
	var c types.Counters
	if err := json.NewDecoder(io.LimitReader(resp.Body, maxCounters)).Decode(&c); err != nil {
		return nil, fmt.Errorf("its answer is incomplete: %w", err)
	}
	c.Others = nil
	return &c, nil
}
