//go:build !linux

package main

import (
	"context"

	ovnd "github.com/ovnd/ovnd/api/client"
)

// start runs the job. There are no sandboxes.
func (f *runFlags) start(ctx context.Context, c *cli, api *ovnd.Client, job *runJob) (code int, err error) {
	return f.runWithProxy(ctx, c, api, job)
}
