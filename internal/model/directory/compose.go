package directory

import (
	"regexp"
	"strings"
)

const (
	// composeDomain ends the alias by which an endpoint tells all nodes its [ComposeService].
	composeDomain = ".compose.ovnd"
	// maxComposeAlias is the length of a DNS name, in bytes.
	maxComposeAlias = 253
)

// composeAliasRE matches SERVICE.PROJECT with the characters that Compose allows.
var composeAliasRE = regexp.MustCompile(`^([\w.-]+)\.([\w-]+)$`)

// A ComposeService is the service of a Compose file to which a container belongs. The zero value means none.
type ComposeService struct{ Project, Service string }

// ComposeServiceOf returns the service of a container by its labels.
func ComposeServiceOf(labels map[string]string) ComposeService {
	if _, ok := labels["com.docker.compose.oneoff"]; !ok { // an image that Compose has built has the other two
		return ComposeService{}
	}
	return ParseComposeAlias(ComposeService{labels["com.docker.compose.project"], labels["com.docker.compose.service"]}.Alias())
}

// ComposeServiceAt returns the service of an endpoint's container.
func ComposeServiceAt(ep *Endpoint) ComposeService {
	for _, alias := range ep.TaskAliases {
		if s := ParseComposeAlias(alias); s.IsValid() {
			return s
		}
	}
	return ComposeService{}
}

// ParseComposeAlias reads the result of [ComposeService.Alias]. Other names give the zero value.
func ParseComposeAlias(alias string) ComposeService {
	name, ok := strings.CutSuffix(alias, composeDomain)
	if !ok || len(alias) > maxComposeAlias {
		return ComposeService{}
	}
	parts := composeAliasRE.FindStringSubmatch(name)
	if parts == nil {
		return ComposeService{}
	}
	return ComposeService{Project: parts[2], Service: parts[1]}
}

// IsValid reports whether s is a service.
func (s ComposeService) IsValid() bool { return s != ComposeService{} }

// Name returns PROJECT_SERVICE, as a stack names its services, or "" for the zero value.
func (s ComposeService) Name() string {
	if !s.IsValid() {
		return ""
	}
	return s.Project + "_" + s.Service
}

// Alias returns the name that the endpoints of the service's containers have.
func (s ComposeService) Alias() string { return s.Service + "." + s.Project + composeDomain }
