package cluster

import (
	"strings"
	"unicode"

	"github.com/moby/moby/api/types/swarm"
)

const (
	// LabelWarnings is the engine label in which a node reports its health warnings, one a line.
	LabelWarnings = "ovnd.warnings"
	// maxWarningsLen limits that label, in bytes.
	maxWarningsLen = 4096
)

// setWarnings adds as many warnings to a node's labels as fit.
func setWarnings(labels map[string]string, warnings []string) {
	text := ""
	for _, w := range warnings {
		if len(text)+len(w) < maxWarningsLen {
			text += w + "\n"
		}
	}
	if text != "" {
		labels[LabelWarnings] = strings.TrimSuffix(text, "\n")
	}
}

// Warnings returns the health warnings that a node has reported to the managers. The text is that
// node's, so control characters are removed.
func Warnings(node swarm.Node) []string {
	text := node.Description.Engine.Labels[LabelWarnings]
	lines := strings.FieldsFunc(text[:min(len(text), maxWarningsLen)], func(r rune) bool { return r == '\n' })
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
