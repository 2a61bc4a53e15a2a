package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"

	"github.com/ovnd/ovnd/api/types"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// ErrInterrupted means that a manager has stopped reporting on a move or a restore, which may still go on.
var ErrInterrupted = errors.New("the connection to the manager has ended")

// MoveVolume moves a volume and its tasks to another node. It passes the steps and the progress to tell.
func (c *Client) MoveVolume(ctx context.Context, req types.VolumeMove, tell func(types.VolumeEvent)) error {
	resp, err := c.post(ctx, "/ovnd/volumes/move", req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }() // nothing was written to it
	return readVolumeEvents(resp.Body, tell)
}

// RestoreVolume gives a node a volume of a backup. For a dry run, archive is nil.
func (c *Client) RestoreVolume(ctx context.Context, req types.VolumeRestore, archive io.Reader, tell func(types.VolumeEvent)) error {
	query := url.Values{
		"volume": {req.Volume}, "node": {req.Node}, "origin": {req.Origin},
		"replace": {strconv.FormatBool(req.Replace)}, "dryrun": {strconv.FormatBool(req.DryRun)},
	}
	r, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://ovnd/ovnd/volumes/restore?"+query.Encode(), archive)
	if err != nil {
		return err
	}
	resp, err := c.http.Do(r)
	if err != nil {
		return c.dialError(err)
	}
	defer func() { _ = resp.Body.Close() }() // nothing was written to it
	if resp.StatusCode >= http.StatusBadRequest {
		return answerError(resp, io.LimitReader(resp.Body, maxAnswer))
	}
	return readVolumeEvents(resp.Body, tell)
}

func readVolumeEvents(from io.Reader, tell func(types.VolumeEvent)) error {
	for in := json.NewDecoder(from); ; {
		var ev types.VolumeEvent
		if err := in.Decode(&ev); err != nil {
			return fmt.Errorf("%w: %w", ErrInterrupted, err)
		}
		switch printable.Fields(&ev); {
		case ev.Error != "":
			return errors.New(ev.Error)
		case ev.Done:
			return nil
		}
		tell(ev)
	}
}

// HeldTasks returns the slots that volumes keep on a node, which is given by name or ID.
func (c *Client) HeldTasks(ctx context.Context, node string) (types.HeldTasks, error) {
	return call[types.HeldTasks](ctx, c, http.MethodGet, "/ovnd/volumes/held?node="+url.QueryEscape(node), nil)
}
