package trial

import (
	"context"
	"errors"
)

// testFiles are the Compose files of a run.
type testFiles struct{}

// readFiles reads the Compose files.
func (r *testRun) readFiles(context.Context) error {
	if len(r.flags.files) > 0 {
		return errors.New(`--compose-file: this build cannot deploy Compose files: run "ovnd stack deploy" in the command`)
	}
	return nil
}

// deploy deploys the files, waits for their services, and returns their networks.
func (r *testRun) deploy(context.Context) ([]string, error) { return nil, nil }
