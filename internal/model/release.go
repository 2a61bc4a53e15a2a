package model

import "github.com/ovnd/ovnd/internal/proc/buildinfo"

// IsOldNode reports whether a node is too old for this version, by the version and the labels of its engine. The version
// alone does not tell: a program that embeds a node of 0.12 reports its own. [EngineLabelSlots] came with 0.12.
func IsOldNode(version string, labels map[string]string) bool {
	return buildinfo.IsTooOld(version) && labels[EngineLabelSlots] != "true"
}
