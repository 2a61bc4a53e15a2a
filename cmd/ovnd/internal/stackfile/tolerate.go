package stackfile

import (
	"fmt"
	"slices"
	"strings"

	"github.com/compose-spec/compose-go/v2/loader"
	"github.com/compose-spec/compose-go/v2/schema"
	"github.com/compose-spec/compose-go/v2/transform"
	"github.com/compose-spec/compose-go/v2/types"
)

// This file removes what Docker's stack commands deploy and compose-go refuses. All of it has no effect with Docker.

// unchecked are the keys of a service whose values Docker's stack commands neither use nor check closely.
var unchecked = []string{"build", "cgroupns_mode", "container_name", "depends_on", "devices", "expose", "shm_size"}

func (p *Project) tolerate(file string, content mapping) {
	for name, service := range entriesOf(content, "services") {
		drop := func(what, reason string) { p.warn("%s: service %s: %s has no effect: %s", file, name, what, reason) }
		dropUnset(service)
		p.dropUnchecked(service, drop)
		dropIncompleteHosts(service, drop)
	}
	for _, volume := range entriesOf(content, "volumes") {
		if volume["driver"] == "" {
			delete(volume, "driver")
		}
	}
}

// dropUnset removes the empty texts of unset variables where they mean that there is no value.
func dropUnset(service mapping) {
	for _, amounts := range entriesOf(mappingAt(service, "deploy"), "resources") {
		if amounts["cpus"] == "" {
			delete(amounts, "cpus")
		}
	}
	for _, key := range []string{"container_name", "shm_size", "tmpfs"} {
		if service[key] == "" {
			delete(service, key)
		}
	}
	for _, key := range []string{"depends_on", "devices", "expose", "extra_hosts", "tmpfs"} {
		if list, ok := service[key].([]any); ok {
			service[key] = slices.DeleteFunc(list, func(entry any) bool { return entry == "" })
		}
	}
}

func (p *Project) dropUnchecked(service mapping, drop func(what, reason string)) {
	for _, key := range unchecked {
		_, isLong := service[key].(mapping)
		hasConditions := key == "depends_on" && isLong // they do have an effect
		hasVariables := p.options.SkipInterpolation && strings.Contains(fmt.Sprint(service[key]), "$")
		if service[key] == nil || hasConditions || hasVariables || isValid(pick(service, key)) {
			continue
		}
		if key == "build" {
			service[key] = "." // the conversion warns of it, or names the image after it
			continue
		}
		delete(service, key)
		drop(key, "Docker's stacks ignore it, and Compose refuses it")
	}
}

// isValid reports whether compose-go accepts some keys of a service.
func isValid(service mapping) bool {
	content := mapping{"services": mapping{"s": service}}
	if schema.Validate(content) != nil {
		return false
	}
	content, err := transform.Canonical(content, false)
	return err == nil && schema.Validate(content) == nil && loader.Transform(content, new(types.Project)) == nil
}

func dropIncompleteHosts(service mapping, drop func(what, reason string)) {
	const reason = "want NAME:ADDRESS"
	switch hosts := service["extra_hosts"].(type) {
	case mapping:
		for _, name := range sortedKeys(hosts) {
			if hosts[name] == nil {
				delete(hosts, name)
				drop("extra_hosts "+name, reason)
			}
		}
	case []any:
		service["extra_hosts"] = slices.DeleteFunc(hosts, func(entry any) bool {
			text, isText := entry.(string)
			isIncomplete := isText && strings.IndexAny(text, ":=") <= 0 && !strings.Contains(text, "$")
			if isIncomplete {
				drop("extra_hosts "+text, reason)
			}
			return isIncomplete
		})
	}
}
