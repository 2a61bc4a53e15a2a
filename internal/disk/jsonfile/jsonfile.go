// Package jsonfile saves and loads the small files of a state directory.
package jsonfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/reserve"
	"github.com/ovnd/ovnd/internal/disk/stall"
	"github.com/ovnd/ovnd/internal/disk/statedir"
)

// Suffix ends the names of these files.
const Suffix = ".json"

// ErrDamaged is wrapped by the error for a file that cannot be decoded.
var ErrDamaged = errors.New("the file is damaged")

// Save replaces the file at path, with mode 0600. The change survives a power cut.
func Save(path string, v any) error {
	return encode(v, func(data []byte) error { return atomicfile.Write(path, data) })
}

// SaveCache is Save for a file that the node can make again: see [atomicfile.WriteCache].
func SaveCache(path string, v any) error {
	return encode(v, func(data []byte) error { return atomicfile.WriteCache(path, data) })
}

// Update is Save for state that the node goes on with. After an error it replaces an existing file later: see
// [atomicfile.Update].
func Update(path string, v any) error {
	return encode(v, func(data []byte) error { return atomicfile.Update(path, data, atomicfile.Write, atomicfile.Forever) })
}

// UpdateCache is Update for a file that the node can make again. It does not wait for a stalled disk.
func UpdateCache(path string, v any) error {
	return encode(v, func(data []byte) error { return atomicfile.Update(path, data, atomicfile.WriteCache, stall.Patience) })
}

func encode(v any, write func([]byte) error) error {
	data, err := json.Marshal(v)
	if err != nil {
		return err
	}
	switch err := write(data); {
	case reserve.IsDiskFull(err):
		return fmt.Errorf("state directory: %w: free space there", err)
	case err != nil:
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
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%s: %w: %w", path, ErrDamaged, err)
	}
	return nil
}

// LoadOrSetAside is Load for a file without which the node can go on: see [statedir.SetAside]. It returns the
// zero value for a damaged file.
func LoadOrSetAside[T any](path string) (v T, err error) {
	if err = Load(path, &v); errors.Is(err, ErrDamaged) {
		return *new(T), statedir.SetAside(path)
	}
	return v, err
}
