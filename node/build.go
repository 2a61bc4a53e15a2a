package node

import "github.com/ovnd/ovnd/internal/proc/buildinfo"

// Build returns the module's version ("dev" for a build from a work tree), and the
// commit and its time if the build recorded them.
func Build() (version, commit, buildTime string) { return buildinfo.Read() }
