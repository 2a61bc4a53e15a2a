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

// What Compose accepts is translated, in each file and from a pipe too. Relative paths keep their meaning.
func TestComposeFiles(t *testing.T) {
	dir := t.TempDir()
	base, more := filepath.Join(dir, "compose.yaml"), filepath.Join(dir, "more.yaml")
	t.Setenv("BIND", "127.0.0.1")
	for path, text := range map[string]string{
		base: `name: shop
services:
  api:
    image: x
    labels: [team=shop]
    environment: {PRICE: "$$5", ON: "yes"}
    depends_on: {db: {condition: service_healthy}}
    ports: ["${BIND}:9090:80", "[::1]:9090:80", "0.0.0.0:8080:80", {host_ip: 10.0.0.1, published: "5353", target: 53, protocol: udp}]
    deploy: {replicas: "2", resources: {limits: {cpus: 0.5}}}
configs: {page: {file: ./page.html}}`,
		more: `services: {db: {image: x, ports: ["127.0.0.1::5432"]}}`,
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	home, _ := os.Getwd()
	r := ovndWithInput(t, `services: {api: {deploy: {placement: {constraints: [node.role==worker]}}}}`, "stack", "config", "-c", base, "-c", more, "-c", "-")
	for _, want := range []string{
		"replicas: 2", `cpus: "0.5"`, "PRICE: $5", `"ON": "yes"`, "team: shop", "file: " + filepath.Join(dir, "page.html"),
		"ovnd.host-ip.9090: 127.0.0.1,::1", "ovnd.host-ip.5353/udp: 10.0.0.1", "ovnd.host-ip.0: 127.0.0.1", "node.role==worker",
	} {
		if !strings.Contains(r.out, want) {
			t.Errorf("%q is missing in %+v", want, r)
		}
	}
	for text, want := range map[string]int{"mode: host": 3, "mode: ingress": 1, "engine.labels.ovnd.host-ip==true": 2, "depends_on has no effect": 1} {
		if got := strings.Count(r.out+r.err, text); got != want {
			t.Errorf("%q %d times, want %d: %+v", text, got, want, r)
		}
	}
	if now, _ := os.Getwd(); now != home {
		t.Errorf("the working directory is %s now", now)
	}
}
