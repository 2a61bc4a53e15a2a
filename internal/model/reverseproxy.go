package model

import (
	"slices"
	"strconv"
	"strings"
)

// TraefikUsesTasks reports whether a service's labels make Traefik's Swarm provider connect to its tasks' addresses. A
// service without traefik.enable counts if it has other labels of Traefik: the provider exposes all services by default.
func TraefikUsesTasks(serviceLabels map[string]string) bool {
	labels := make(map[string]string, len(serviceLabels))
	for key, value := range serviceLabels {
		labels[strings.ToLower(key)] = value
	}
	isTrue := func(key string) bool { is, _ := strconv.ParseBool(labels[key]); return is }
	if _, decided := labels["traefik.enable"]; decided && !isTrue("traefik.enable") || isTrue("traefik.swarm.lbswarm") || isTrue("traefik.docker.lbswarm") {
		return false
	}
	isForTraefik := false
	// By name: whether a router leads to another provider's service, as to api@internal, and whether a service has a URL.
	routers, services := make(map[string]bool), make(map[string]bool)
	for key, value := range labels {
		isForTraefik = isForTraefik || strings.HasPrefix(key, "traefik.")
		parts := strings.SplitN(key, ".", 5) // as in traefik.http.routers.NAME.rule
		if len(parts) < 5 || parts[0] != "traefik" {
			continue
		}
		switch name, field := parts[1]+"."+parts[3], parts[4]; parts[2] {
		case "routers":
			_, provider, _ := strings.Cut(value, "@")
			routers[name] = routers[name] || field == "service" && !slices.Contains([]string{"", "swarm", "docker"}, provider)
		case "services":
			services[name] = services[name] || field == "loadbalancer.server.url"
		}
	}
	return isForTraefik && !allTrue(routers) && !allTrue(services)
}

// allTrue reports whether a map has values, and all are true.
func allTrue(m map[string]bool) bool {
	for _, is := range m {
		if !is {
			return false
		}
	}
	return len(m) > 0
}

// CaddyUsesTasks is the same for caddy-docker-proxy, whose template function upstreams lists the tasks by default.
func CaddyUsesTasks(labels map[string]string) bool {
	for key, value := range labels {
		if _, template, _ := strings.Cut(value, "{{"); strings.HasPrefix(key, "caddy") && strings.Contains(template, "upstreams") {
			return true
		}
	}
	return false
}

// IsProxyConfig reports whether a config's labels make caddy-docker-proxy read it from the API, as a part of its Caddyfile.
func IsProxyConfig(labels map[string]string) bool {
	_, ok := labels["caddy"]
	return ok
}
