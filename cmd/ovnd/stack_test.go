//go:build linux

package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// An unknown key in a stack file is named, with the key that was meant.
func TestStackFileMistakes(t *testing.T) {
	path := filepath.Join(t.TempDir(), "stack.yaml")
	for text, want := range map[string]string{
		"services: {web: {image: x, prots: ['80']}}":                "services.web: there is no key \"prots\"\nDid you mean ports?\n",
		"services: {web: {image: x, deploy: {restart-policy: {}}}}": "services.web.deploy: there is no key \"restart-policy\"\nDid you mean restart_policy?\n",
		"service: {web: {image: x}}":                                "there is no key \"service\"\nDid you mean services?\n",
		"services: {web: {image: x, helicopters: 1}}":               "services.web: there is no key \"helicopters\"\n",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		want = path + ": " + want
		ovndCommand(t, "stack", "deploy", "-c", path, "shop").want(t, "", want, 1)
		ovndCommand(t, "stack", "config", "-c", path).want(t, "", want, 1)
	}
}

// `stack config` merges files and a pipe, and prints texts as they are. Relative paths begin beside the first file.
func TestStackConfig(t *testing.T) {
	dir := t.TempDir()
	base := filepath.Join(dir, "compose.yaml")
	t.Setenv("BIND", "127.0.0.1")
	noError(t, os.WriteFile(base, []byte(`name: shop
services:
  api:
    image: x
    labels: [team=shop]
    command: [sh, -c, "\n  echo\n"]
    environment: {PRICE: "$$5", ON: "yes"}
    ports: ["${BIND}:9090:80"]
    deploy: {replicas: "2"}
configs: {page: {file: ./page.html}}`), 0o600))
	r := ovndWithInput(t, `services: {api: {deploy: {placement: {constraints: [node.role==worker]}}}}`, "stack", "config", "-c", base, "-c", "-")
	for _, want := range []string{
		"replicas: 2", "PRICE: $5", `"ON": "yes"`, "team: shop", "file: " + filepath.Join(dir, "page.html"), "host_ip: 127.0.0.1", "node.role==worker", `"\n  echo\n"`,
	} {
		if !strings.Contains(r.out, want) {
			t.Errorf("%q is missing in %+v", want, r)
		}
	}
	if r := ovndCommand(t, "stack", "config", "--skip-interpolation", "-c", base); !strings.Contains(r.out, "${BIND}:9090:80") {
		t.Errorf("without interpolation: %+v", r)
	}
}
