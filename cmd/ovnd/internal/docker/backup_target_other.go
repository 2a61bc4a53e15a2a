//go:build !linux

package docker

import "github.com/ovnd/ovnd/api/types"

// directoriesOf returns nothing, because this system has no node, and so no volumes.
func directoriesOf(string) []types.FileID { return nil }
