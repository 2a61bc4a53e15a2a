package model

import (
	"strings"
	"unicode"

	"github.com/moby/moby/api/types/swarm"
)

const (
	// LabelWarnings is the engine label in which a node reports its health warnings, one a line.
	LabelWarnings = "ovnd.warnings"
	// MaxWarningsLen limits that label, in bytes.
	MaxWarningsLen = 4096
)

// NodeWarnings returns the health warnings that a node has reported to the managers. The text is that
// node's, so control characters are removed.
func NodeWarnings(node swarm.Node) []string {
	text := node.Description.Engine.Labels[LabelWarnings]
	lines := strings.FieldsFunc(text[:min(len(text), MaxWarningsLen)], func(r rune) bool { return r == '\n' })
	for i, line := range lines {
		lines[i] = strings.Map(func(r rune) rune {
			if !unicode.IsPrint(r) {
				return -1
			}
			return r
		}, line)
	}
	return lines
}

// DiskWarning begins the warning of a node that cannot start tasks because of its disk. Managers look for it.
const DiskWarning = "The disk of "
