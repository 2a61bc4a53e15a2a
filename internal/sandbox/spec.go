package sandbox

import (
	"os"

	"github.com/ovnd/ovnd/internal/model"
	"github.com/ovnd/ovnd/internal/sandbox/internal/protocol"
	"github.com/ovnd/ovnd/internal/sandbox/internal/sys"
)

// The specification of a sandbox.
//
//nolint:revive // package model describes them
type (
	Spec      = model.Spec
	Interface = model.Interface
	HostEntry = model.HostEntry
)

// A Command is the command of a sandbox.
type Command struct {
	Args []string // Args[0] is looked up in PATH
	// Env is added to the environment of the calling process and takes precedence.
	Env []string
	Dir string // empty: the caller's
	// Nil means the caller's file. The shim inherits the files, so no goroutine copies
	// data.
	Stdin, Stdout, Stderr *os.File
}

// checkDevices returns an error with the remedy if an interface needs a TUN device and
// there is none.
func checkDevices(s *Spec) error {
	if len(s.Interfaces) > 0 && !protocol.HasVeth(s) {
		return sys.CheckTUN(sys.TUNPath)
	}
	return nil
}
