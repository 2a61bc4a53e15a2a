package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/ovnd/ovnd/api/types"
)

// Backup writes an archive of a manager to w. After an error the archive is incomplete.
func (c *Client) Backup(ctx context.Context, req types.BackupRequest, w io.Writer) (result types.BackupResult, err error) {
	resp, err := c.post(ctx, "/ovnd/backup", req)
	if err != nil {
		return result, err
	}
	defer func() { _ = resp.Body.Close() }() // nothing was written to it
	if _, err := io.Copy(w, resp.Body); err != nil {
		return result, fmt.Errorf("the backup is incomplete: %w", err)
	}
	if err := json.Unmarshal([]byte(resp.Trailer.Get(types.BackupResultTrailer)), &result); err != nil {
		return result, fmt.Errorf("the node has not confirmed the backup: %w", err)
	}
	if result.Error != "" {
		return result, errors.New("the backup is incomplete: " + result.Error)
	}
	return result, nil
}
