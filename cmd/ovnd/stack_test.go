//go:build linux

package main

import (
	"os"
	"path/filepath"
	"testing"
)

// An unknown key in a stack file is named, with the key that was meant.
func TestStackFileMistakes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stack.yaml")
	for text, want := range map[string]string{
		"services: {web: {image: x, prots: ['80']}}":                "services.web: there is no key \"prots\"\nDid you mean ports?\n",
		"services: {web: {image: x, deploy: {restart-policy: {}}}}": "services.web.deploy: there is no key \"restart-policy\"\nDid you mean restart_policy?\n",
		"service: {web: {image: x}}":                                "stack file: there is no key \"service\"\nDid you mean services?\n",
		"services: {web: {image: x, helicopters: 1}}":               "services.web: there is no key \"helicopters\"\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		ovndCommand(t, "stack", "deploy", "-c", path, "shop").want(t, "", want, 1)
		ovndCommand(t, "stack", "config", "-c", path).want(t, "", want, 1)
	}
}
