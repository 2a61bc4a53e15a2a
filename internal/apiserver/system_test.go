package apiserver

import (
	"testing"

	"github.com/ovnd/ovnd/internal/image"
)

// `docker info` shows the mirrors and the registries without TLS.
func TestRegistryConfig(t *testing.T) {
	r, err := image.ParseRegistries([]string{"https://mirror.test/hub"}, []string{"registry.test:5000", "192.0.2.0/24"})
	if err != nil {
		t.Fatal(err)
	}
	c := registryConfig(r)
	if len(c.Mirrors) != 1 || c.Mirrors[0] != "https://mirror.test/hub/" || c.IndexConfigs["docker.io"].Mirrors[0] != c.Mirrors[0] {
		t.Errorf("mirrors: %+v", c)
	}
	if insecure := c.IndexConfigs["registry.test:5000"]; insecure == nil || insecure.Secure || len(c.InsecureRegistryCIDRs) != 3 {
		t.Errorf("registries without TLS: %+v", c)
	}
}
