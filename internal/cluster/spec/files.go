package spec

import (
	"fmt"
	"io/fs"
	"path"
	"strconv"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

// SecretsDir is the directory for secrets whose target names no directory.
const SecretsDir = "/run/secrets"

// FileFromAPI converts a secret or config that has been checked. A relative target is in dir.
func FileFromAPI(dir string, f *swarmapi.FileTarget, data []byte) model.TaskFile {
	target := f.Name
	if !path.IsAbs(target) {
		target = path.Join(dir, target)
	}
	mode := f.Mode & fs.ModePerm
	if mode == 0 {
		mode = 0o444 // as Docker's command line has it
	}
	uid, _ := fileOwner(f.UID) // checked by checkFiles
	gid, _ := fileOwner(f.GID)
	return model.TaskFile{Target: path.Clean(target), Data: data, Mode: mode, UID: uid, GID: gid}
}

// fileOwner parses the user or group ID of a file; empty means root.
func fileOwner(id string) (int, error) {
	if id == "" {
		return 0, nil
	}
	n, err := strconv.ParseUint(id, 10, 31)
	if err != nil {
		return 0, fmt.Errorf("%q is not a number: only the container knows the names of its users", id)
	}
	return int(n), nil
}
