// Package jsonfile is the one way to keep state in a JSON file. Package atomicfile does the writing.
package jsonfile

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"github.com/ovnd/ovnd/internal/disk/atomicfile"
	"github.com/ovnd/ovnd/internal/disk/stall"
)

const (
	// Suffix ends the names of these files.
	Suffix = ".json"
	// maxSize limits a file that is read, in bytes. The largest file is the cache of a full network's endpoints.
	maxSize = 256 << 20
)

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

// Update is Save for state that the node keeps using even if the write fails. It waits for a stalled disk no longer than
// patience. After an error it retries in the background: see [atomicfile.Update].
func Update(path string, v any, patience time.Duration) error {
	return encode(v, func(data []byte) error { return atomicfile.Update(path, data, atomicfile.Write, patience) })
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
	case atomicfile.IsDiskFull(err):
		return fmt.Errorf("state directory: %w: free space there", err)
	case err != nil:
		return fmt.Errorf("state directory: %w", err)
	}
	return nil
}

// Read decodes the file at path into v.
func Read(path string, v any) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, maxSize))
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, v); err != nil {
		return fmt.Errorf("%s: %w: %w", path, ErrDamaged, err)
	}
	return nil
}

// Load is Read for a file that may not exist. It then leaves v unchanged.
func Load(path string, v any) error {
	if err := Read(path, v); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
