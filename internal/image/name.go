package image

import (
	"errors"
	"fmt"
	"strings"

	"github.com/distribution/reference"
)

// A Name is the name of an image, as users write it.
type Name struct {
	Repository string // with the registry: "docker.io/library/redis"
	Tag        string // "latest" if there is neither tag nor digest
	Digest     string // "sha256:…", or empty
}

// ParseName parses a name like Docker: "redis" is "docker.io/library/redis:latest".
func ParseName(s string) (Name, error) {
	named, err := reference.ParseNormalizedNamed(s)
	if err != nil {
		if errors.Is(err, reference.ErrNameContainsUppercase) {
			return Name{}, fmt.Errorf("invalid image name %q: repositories are lowercase: %s", s, strings.ToLower(s))
		}
		return Name{}, fmt.Errorf("invalid image name %q: want [REGISTRY/]NAME[:TAG][@DIGEST]", s)
	}
	n := Name{Repository: named.Name()}
	if d, ok := named.(reference.Digested); ok {
		n.Digest = d.Digest().String()
	}
	if t, ok := named.(reference.Tagged); ok {
		n.Tag = t.Tag()
	} else if n.Digest == "" {
		n.Tag = "latest"
	}
	return n, nil
}

// String returns the complete name. It contains the digest only if there is no tag.
func (n Name) String() string {
	if n.Tag == "" {
		return n.Repository + "@" + n.Digest
	}
	return n.Repository + ":" + n.Tag
}

// stored returns the name under which the store keeps a pulled image. An image that
// was requested by digest does not get the tag, which may refer to another image by
// now.
func (n Name) stored() string {
	if n.Digest != "" {
		n.Tag = ""
	}
	return n.String()
}

// Familiar returns a name in the short form that Docker shows: "redis:7".
func Familiar(name string) string {
	named, err := reference.ParseNormalizedNamed(name)
	if err != nil {
		return name
	}
	return reference.FamiliarString(named)
}
