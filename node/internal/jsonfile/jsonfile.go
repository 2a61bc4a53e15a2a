// Package jsonfile saves and loads the small files of a state directory.
package jsonfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
)

// Suffix ends the names of these files.
const Suffix = ".json"

// Save replaces the file at path, with mode 0600. After a crash of the node the
// file has the old or the new content. It is not synced to disk, because after a power
// cut the swarm and the user supply the content again, and the sandboxes are gone.
func Save(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := atomicfile.Write(path, data); err != nil {
		return fmt.Errorf("state directory: %w: free space there", err)
	}
	return nil
}

// Update is Save for state that the node goes on with. After an error it replaces an existing file later: see
// [atomicfile.Update].
func Update(path string, v any) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	if err := atomicfile.Update(path, data, atomicfile.Write); err != nil {
		return fmt.Errorf("state directory: %w", err)
	}
	return nil
}

// Load reads a file that Save wrote. If there is no file, it leaves v
// unchanged.
func Load(path string, v any) error {
	data, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(data, v)
}
