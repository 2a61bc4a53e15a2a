//go:build !linux

package connect

import (
	"context"

	ovnd "github.com/ovnd/ovnd/api/client"
	"github.com/ovnd/ovnd/cmd/ovnd/internal/cli"
)

// start runs the job. There are no sandboxes.
func (f *runFlags) start(ctx context.Context, c *cli.CLI, api *ovnd.Client, job *runJob) (code int, err error) {
	return f.runWithProxy(ctx, c, api, job)
}
