package model

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	cerrdefs "github.com/containerd/errdefs"

	"github.com/ovnd/ovnd/internal/model/directory"
)

// ComposeContainers returns those of some containers that belong to a service of Compose, or none. name is
// PROJECT_SERVICE, or SERVICE if only one project has such a service.
func ComposeContainers(all []Container, name string) ([]Container, error) {
	byService := make(map[string][]Container)
	for _, c := range all {
		s := directory.ComposeServiceOf(c.Labels)
		if s.IsValid() && (strings.EqualFold(s.Name(), name) || strings.EqualFold(s.Service, name)) {
			full := strings.ToLower(s.Name())
			byService[full] = append(byService[full], c)
		}
	}
	names := slices.Sorted(maps.Keys(byService))
	switch exact := byService[strings.ToLower(name)]; {
	case exact != nil, len(names) == 0:
		return exact, nil
	case len(names) == 1:
		return byService[names[0]], nil
	}
	return nil, cerrdefs.ErrInvalidArgument.WithMessage(fmt.Sprintf("several projects have a service %s: name one of %s", name, strings.Join(names, ", ")))
}
