package spec

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	swarmapi "github.com/moby/swarmkit/v2/api"

	"github.com/ovnd/ovnd/internal/model"
)

var (
	// perTask matches the templates that give each task a name which no later task has.
	perTask     = regexp.MustCompile(`{{.*\.Task\.(ID|Name)\b`)
	serviceWord = regexp.MustCompile(`{{\s*\.Service\.Name\s*}}`)
	slotWord    = regexp.MustCompile(`{{\s*\.Task\.Slot\s*}}`)
	// allActions matches from the first action of a template to the last, because a condition may drop the text between.
	allActions = regexp.MustCompile(`(?s)\s*{{.*}}\s*`)
)

// VolumePatterns returns patterns of [path.Match] for all volumes that a later task of a service may mount, at any scale
// and on any node. They may match more. The result is not nil.
func VolumePatterns(s *swarmapi.ServiceSpec) []string {
	patterns, c := []string{}, cmp.Or(s.Task.GetContainer(), &swarmapi.ContainerSpec{})
	if strings.Contains(c.Image, "@") { // or it is a program
		patterns = append(patterns, model.SlotVolumePattern(s.Annotations.Name, c.Image))
	}
	for _, m := range c.Mounts {
		if m.Type != swarmapi.MountTypeVolume || m.Source == "" || perTask.MatchString(m.Source) {
			continue
		}
		pattern := serviceWord.ReplaceAllLiteralString(m.Source, s.Annotations.Name)
		if s.GetReplicated() != nil { // other tasks may have their node's ID instead of a number
			pattern = slotWord.ReplaceAllLiteralString(pattern, "[0-9]*")
		}
		patterns = append(patterns, allActions.ReplaceAllLiteralString(pattern, "*"))
	}
	slices.Sort(patterns)
	return slices.Compact(patterns)
}
