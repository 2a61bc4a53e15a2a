package statedir

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/ovnd/ovnd/internal/disk/jsonfile"
	"github.com/ovnd/ovnd/internal/proc/buildinfo"
	"github.com/ovnd/ovnd/internal/text/printable"
)

// Version is the version of the state directory that this program writes. Raise it when the previous release would misread
// or lose something. A directory without a number is of 0.12 or earlier, and has version 0.
const Version = 1

// A versionFile is the content of [VersionFile]. All releases have to read these two fields.
type versionFile struct {
	Version int
	Program string // the version of ovnd that has raised it
}

// readVersion returns the version of a state directory, or an error if this program cannot use that version.
func readVersion(dir string) (int, error) {
	var stored versionFile
	file := VersionFile.In(dir)
	switch err := jsonfile.Read(file, &stored); {
	case errors.Is(err, jsonfile.ErrDamaged):
		return 0, fmt.Errorf("%s is damaged: remove it, unless a newer version of ovnd has used this directory", file)
	case err != nil && !errors.Is(err, fs.ErrNotExist) && IsNode(dir): // the first use of another directory reports its error
		return 0, fmt.Errorf("state directory: %w", err)
	case stored.Version > Version:
		own, _, _ := buildinfo.Read()
		return 0, fmt.Errorf("state directory %s has version %d, from ovnd %s, but this is ovnd %s, which reads versions up to %d: "+
			"use ovnd %[3]s or later, or restore a backup into another directory", dir, stored.Version, printable.Text(stored.Program), own, Version)
	}
	return stored.Version, nil
}

// CheckVersion returns an error if a newer program has changed the format of a state directory.
func CheckVersion(dir string) error {
	_, err := readVersion(dir)
	return err
}

// raiseVersion records this program's version in a state directory that it has locked. 0.12 ignores the file, so a node
// can go back to it. A later version must be recorded only once the start has succeeded: see background.Upgrade.
//
// A CI job's directory gets no version. It ends with its job, and the `down` of 0.12 would not remove it.
func raiseVersion(dir string) {
	if stored, err := readVersion(dir); err != nil || stored == Version || IsJobDir(dir) {
		return
	}
	program, _, _ := buildinfo.Read()
	// A full disk must not stop the start. Versions 0 and 1 have the same formats, and the next start tries again.
	_ = jsonfile.Save(VersionFile.In(dir), versionFile{Version: Version, Program: program})
}
