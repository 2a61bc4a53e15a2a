package volumecopy

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/cluster/channel"
	"github.com/ovnd/ovnd/internal/image/containerfs/mirror"
	"github.com/ovnd/ovnd/internal/model"
)

const (
	// stallTimeout ends a pass in which neither node makes progress. A sync of a busy disk counts as none.
	stallTimeout = 5 * time.Minute
	// causeTimeout is how long a manager waits for one end to say why the other was cut off.
	causeTimeout = 5 * time.Second
)

var errStalled = fmt.Errorf("the copy has made no progress for %v: check the disks of both nodes, and the network between them", stallTimeout)

// A Copier implements model.VolumeCopier. Its errors name the node.
//
// A receipt is a random ID, by which a node knows its staged copy. For a move, a dot and the fingerprint of the
// original follow, so the original's node has to remember nothing.
type Copier struct {
	Self     func() string // returns this node's ID
	Run      RunFunc
	NodeName func(nodeID string) string
	Grants   *channel.Grants // of this node
}

var _ model.VolumeCopier = Copier{}

// Copy implements model.VolumeCopier.
func (c Copier) Copy(ctx context.Context, from, to model.VolumeAt, progress func(model.CopyProgress)) error {
	_, err := c.pass(ctx, from, to, "", progress)
	return err
}

// Finish implements model.VolumeCopier.
func (c Copier) Finish(ctx context.Context, from, to model.VolumeAt) (receipt string, err error) {
	id := rand.Text()
	fingerprint, err := c.pass(ctx, from, to, id, nil)
	if err != nil {
		return "", err
	}
	return id + "." + fingerprint, nil
}

// pass is the last one if there is an id for the copy.
func (c Copier) pass(ctx context.Context, from, to model.VolumeAt, id string, progress func(model.CopyProgress)) (fingerprint string, err error) {
	if from == to {
		return "", cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("volume %s is on node %s already", to.Name, c.NodeName(to.NodeID)))
	}
	grant := make(chan string, 1)
	send := func(ctx context.Context, watch func(Report)) error {
		result, err := c.do(ctx, from.NodeID, Step{Action: actionSend, Volume: from.Name, Peer: to.NodeID, Last: id != ""}, func(r Report) {
			if watch(r); r.Grant != "" && len(grant) == 0 { // only this goroutine sends
				grant <- r.Grant
			} else if progress != nil {
				progress(r.Progress)
			}
		})
		fingerprint = result.Fingerprint
		return err
	}
	err = bothEnds(ctx, send, func(ctx context.Context, watch func(Report)) error {
		select {
		case token := <-grant:
			_, err := c.do(ctx, to.NodeID, Step{Action: actionReceive, Volume: to.Name, Peer: from.NodeID, Grant: token, CopyID: id}, watch)
			return err
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	})
	return fingerprint, err
}

// An end is the sender or the receiver of a copy. It passes its node's reports to watch.
type end func(ctx context.Context, watch func(Report)) error

// bothEnds returns when both ends have. It prefers the error of the end that has cut the other off.
func bothEnds(ctx context.Context, send, receive end) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	stalled := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	defer stalled.Stop()
	results := make(chan error, 2)
	for _, run := range []end{send, receive} {
		var latest model.CopyProgress
		go func() {
			results <- run(ctx, func(r Report) {
				if r.Progress != latest {
					latest = r.Progress
					stalled.Reset(stallTimeout)
				}
			})
		}()
	}
	first := <-results
	if errors.Is(first, mirror.ErrCut) {
		defer time.AfterFunc(causeTimeout, func() { cancel(first) }).Stop()
		return cmp.Or(<-results, first)
	}
	if first != nil {
		cancel(first)
	}
	return cmp.Or(first, <-results)
}

// Stage implements model.VolumeCopier.
func (c Copier) Stage(ctx context.Context, archive io.Reader, to model.VolumeAt) (receipt string, losses []string, err error) {
	grant := c.Grants.Issue(to.NodeID)
	defer grant.Revoke()
	step := Step{Action: actionRestore, Volume: to.Name, Peer: c.Self(), Grant: grant.Token, CopyID: rand.Text()}
	err = bothEnds(ctx, func(ctx context.Context, _ func(Report)) error {
		return sendArchive(ctx, grant, archive)
	}, func(ctx context.Context, watch func(Report)) error {
		result, err := c.do(ctx, to.NodeID, step, watch)
		losses = result.Losses
		return err
	})
	if err != nil {
		return "", nil, err
	}
	return step.CopyID, losses, nil
}

// sendArchive returns when ctx ends, even if a read of the archive blocks.
func sendArchive(ctx context.Context, grant *channel.Grant, archive io.Reader) error {
	conn, err := grant.Wait(ctx)
	if err != nil {
		return err
	}
	defer conn.Close() //nolint:errcheck // the receiver has the result
	sent := make(chan error, 1)
	go func() {
		_, err := io.Copy(cutWriter{conn}, archive)
		if err == nil && conn.CloseWrite() == nil {
			_, _ = io.Copy(io.Discard, conn) // until the receiver has all
		}
		sent <- err
	}()
	select {
	case err := <-sent:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// A cutWriter blames the other end for its errors.
type cutWriter struct{ to io.Writer }

func (w cutWriter) Write(p []byte) (int, error) {
	n, err := w.to.Write(p)
	if err != nil {
		err = fmt.Errorf("the copy was interrupted: %w", mirror.ErrCut)
	}
	return n, err
}

// Commit implements model.VolumeCopier.
func (c Copier) Commit(ctx context.Context, to model.VolumeAt, receipt string, replace bool) error {
	id, _, _ := strings.Cut(receipt, ".")
	_, err := c.do(ctx, to.NodeID, Step{Action: actionCommit, Volume: to.Name, CopyID: id, Replace: replace}, nil)
	return err
}

// Retire implements model.VolumeCopier.
func (c Copier) Retire(ctx context.Context, from model.VolumeAt, receipt string) error {
	_, fingerprint, _ := strings.Cut(receipt, ".")
	_, err := c.do(ctx, from.NodeID, Step{Action: actionRetire, Volume: from.Name, Fingerprint: fingerprint}, nil)
	return err
}

// FetchImage implements model.VolumeCopier.
func (c Copier) FetchImage(ctx context.Context, nodeID, image, encodedAuth string) error {
	_, err := c.do(ctx, nodeID, Step{Action: actionFetch, Image: image, Auth: encodedAuth}, nil)
	return err
}

// do returns the last report of a step. watch may be nil.
func (c Copier) do(ctx context.Context, nodeID string, step Step, watch func(Report)) (last Report, err error) {
	err = c.Run(ctx, nodeID, step, func(r Report) {
		if last = r; watch != nil {
			watch(r)
		}
	})
	switch err = cmp.Or(err, last.err()); {
	case err == nil:
		return last, nil
	case ctx.Err() != nil:
		return last, context.Cause(ctx)
	}
	return last, fmt.Errorf("node %s: %w", c.NodeName(nodeID), err)
}
