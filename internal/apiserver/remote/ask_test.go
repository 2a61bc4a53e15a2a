package remote

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/swarm"
	"github.com/moby/moby/v2/daemon/server/swarmbackend"

	"github.com/ovnd/ovnd/internal/cluster/channel"
)

// answeringNodes are other nodes. Each answers any request with its document, by node ID; one with
// an empty document never answers.
type answeringNodes struct {
	Swarm
	documents map[string]string
}

func (answeringNodes) NodeID() string { return "self" }

func (a answeringNodes) GetNodes(swarmbackend.NodeListOptions) (list []swarm.Node, err error) {
	for id := range a.documents {
		list = append(list, swarm.Node{ID: id, Description: swarm.NodeDescription{Hostname: id}})
	}
	return list, nil
}

func (a answeringNodes) DialNode(_ context.Context, node *swarm.Node) (net.Conn, error) {
	near, far := net.Pipe()
	go func() {
		defer far.Close()
		if _, err := http.ReadRequest(bufio.NewReader(far)); err == nil && a.documents[node.ID] != "" {
			fmt.Fprint(far, "HTTP/1.0 200 OK\r\n\r\n", a.documents[node.ID])
		}
		io.Copy(io.Discard, far)
	}()
	return near, nil
}

func (a answeringNodes) client(ctx context.Context) *Client {
	return &Client{Streams: ctx, Swarm: a, Nodes: a}
}

func TestSilentNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rm := answeringNodes{}.client(t.Context())
		err := Ask[struct{}](t.Context(), rm, []swarm.Node{{ID: "silent"}}, url.URL{Path: "/"}, time.Second, 1)[0].Err
		if !errors.Is(err, channel.ErrNoAnswer) || err.Error() != "it does not answer within 1s" {
			t.Errorf("error %v, want ErrNoAnswer with the time", err)
		}
	})
}

// A manager reads 16 MiB of a node's counters and no more. Virtual time keeps a busy machine from
// running into the timeout.
func TestCountersLimit(t *testing.T) {
	document := func(size int) string { return `{"Pad":"` + strings.Repeat("x", size-len(`{"Pad":""}`)) + `"}` }
	nodes := answeringNodes{documents: map[string]string{"fits": document(16 << 20), "too-long": document(16<<20 + 1)}}
	synctest.Test(t, func(t *testing.T) {
		list := nodes.client(t.Context()).OtherCounters(t.Context())
		if len(list) != 2 {
			t.Fatalf("%d answers, want 2", len(list))
		}
		if fits := list[0]; fits.Counters == nil || fits.Error != "" {
			t.Errorf("16 MiB were refused: %s", fits.Error)
		}
		if long := list[1]; long.Counters != nil || !strings.Contains(long.Error, "incomplete") {
			t.Errorf("one byte more gave the error %q, want one about an incomplete answer", long.Error)
		}
	})
}
