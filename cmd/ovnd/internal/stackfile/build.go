package stackfile

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/compose-spec/compose-go/v2/types"
	"github.com/moby/moby/api/types/swarm"
)

// A Build says how the image of a service is built.
type Build struct {
	types.BuildConfig
	Image    string
	Platform string // empty: the node's
	// SecretValues has the secrets for the steps, by their IDs there.
	SecretValues map[string][]byte `json:"-"`
	// Err says why it cannot be built. That does not matter if the image is loaded.
	Err error `json:"-"`
}

func (c *converter) build(s *types.ServiceConfig) *Build {
	b := &Build{BuildConfig: *s.Build, Image: s.Image, Platform: s.Platform, SecretValues: make(map[string][]byte)}
	if b.Platform == "" && len(b.Platforms) == 1 {
		b.Platform = b.Platforms[0]
	}
	for _, ref := range b.Secrets {
		var read []swarm.SecretSpec
		read, b.Err = c.appendFile(nil, ref.Source, types.FileObjectConfig(c.typed.Secrets[ref.Source]))
		if b.Err != nil || len(read) == 0 {
			b.Err = fmt.Errorf("secret %s needs a file or a variable: %w", ref.Source, cmp.Or(b.Err, errors.New("it is external")))
			break
		}
		b.SecretValues[cmp.Or(ref.Target, ref.Source)] = read[0].Data
	}
	return b
}
