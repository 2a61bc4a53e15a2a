package apiserver

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/moby/moby/v2/daemon/server/httputils"

	"github.com/ovnd/ovnd/internal/apiserver/remote"
	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/cluster/volumecopy"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// volumeStepPath is the route by which a manager asks another node for a step of a volume's copy. The answer has a
// line of JSON for each report.
const volumeStepPath = "/ovnd/node/volumes/step"

const (
	// reportTimeout is the silence after which a manager gives a node up, and a node its manager.
	reportTimeout = 20 * time.Second
	// maxReport limits a report, in bytes.
	maxReport = 64 << 10
)

var errSilent = fmt.Errorf("%w within %v", channel.ErrNoAnswer, reportTimeout)

// serveVolumeStep returns the handler of [volumeStepPath].
func serveVolumeStep(streams context.Context, agent *volumecopy.Agent, a *audit) httputils.APIFunc {
	return func(ctx context.Context, w http.ResponseWriter, r *http.Request, _ map[string]string) error {
		var step volumecopy.Step
		if err := httputils.ReadJSON(r, &step); err != nil {
			return err
		}
		a.record(ctx, string(step.Action), "", "name", cmp.Or(step.Volume, step.Image), "peer", step.Peer)
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(streams, cancel)()
		agent.Run(ctx, step, func(report volumecopy.Report) {
			defer time.AfterFunc(reportTimeout, cancel).Stop()
			if streams.Err() != nil && report.Error != "" {
				report.Error = "it is shutting down"
			}
			if json.NewEncoder(w).Encode(report) != nil || http.NewResponseController(w).Flush() != nil {
				cancel()
			}
		})
		return nil
	}
}

// RunVolumeSteps returns a function that runs steps on any node. agent runs those of this node.
func RunVolumeSteps(swarm remote.Swarm, nodes remote.Dialer, agent *volumecopy.Agent) volumecopy.RunFunc {
	rm := &remote.Client{Streams: context.Background(), Swarm: swarm, Nodes: nodes}
	return func(ctx context.Context, nodeID string, step volumecopy.Step, report func(volumecopy.Report)) error {
		if nodeID == rm.Nodes.NodeID() {
			agent.Run(ctx, step, report)
			return nil
		}
		node, err := rm.Swarm.GetNode(nodeID)
		if err != nil {
			return fmt.Errorf("it cannot be looked up: %w", err)
		}
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		silence := time.AfterFunc(reportTimeout, func() { cancel(errSilent) })
		defer silence.Stop()
		req := &http.Request{Method: http.MethodPost, URL: &url.URL{Path: volumeStepPath}, Header: http.Header{"Content-Type": {"application/json"}}}
		remote.SetJSON(req, step)
		err = rm.Do(ctx, &node, req, func(body io.Reader) error {
			return readReports(body, func(r volumecopy.Report) {
				silence.Reset(reportTimeout)
				report(r)
			})
		})
		if errors.Is(err, channel.ErrUnsupported) {
			return fmt.Errorf("%w, which cannot copy volumes: choose a node that runs ovnd, or copy the volume with tar", err)
		}
		return err
	}
}

// readReports returns nil after the last report.
func readReports(body io.Reader, report func(volumecopy.Report)) error {
	lines := bufio.NewScanner(body)
	lines.Buffer(nil, maxReport)
	for lines.Scan() {
		var r volumecopy.Report
		if json.Unmarshal(lines.Bytes(), &r) != nil {
			break
		}
		printable.Fields(&r)
		if report(r); r.Done {
			return nil
		}
	}
	return errors.New("it has stopped answering in the middle of the copy: try again when it runs")
}
