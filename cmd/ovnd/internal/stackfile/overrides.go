package stackfile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/transform"
	"github.com/compose-spec/compose-go/v2/tree"

	"github.com/ovnd/ovnd/internal/model/directory"
	"github.com/ovnd/ovnd/internal/model/dockerfields"
)

// overrideAsStack prepares the merged content and a later document, so that Compose's merge gives what Docker's stack
// commands do.
func (m *merger) overrideAsStack(d *document) {
	for name := range mappingAt(d.content, "networks") {
		if earlier := mappingAt(m.merged, "networks", name); earlier != nil {
			keepProtection(earlier, mappingAt(d.content, "networks", name))
		}
	}
	for _, section := range []string{"volumes", "secrets", "configs"} {
		for name := range mappingAt(d.content, section) {
			delete(mappingAt(m.merged, section), name)
		}
	}
	for name, later := range entriesOf(d.content, "services") {
		if earlier := mappingAt(m.merged, "services", name); earlier != nil {
			m.dropEmpty(d.file, tree.NewPath("services").Next(name), earlier, later)
			removeSimilar(earlier, later)
		}
	}
	for _, l := range m.layers {
		d.removeReplaced(l.content)
	}
	m.layers = append(m.layers, newLayer(d.content, d.replaced))
}

// keepProtection reduces a network that a later file replaces to the settings that close it. Docker's stack commands
// drop those too, although the later file does not mention them.
func keepProtection(earlier, later mapping) {
	maps.DeleteFunc(mappingAt(earlier, "driver_opts"), func(option string, _ any) bool {
		return option != directory.OptionEncrypted && !strings.HasPrefix(option, dockerfields.BridgePrefix)
	})
	isExternal := later["external"] != nil && later["external"] != false
	maps.DeleteFunc(earlier, func(key string, _ any) bool { return isExternal || key != "internal" && key != "driver_opts" })
	if len(mappingAt(earlier, "driver_opts")) == 0 {
		delete(earlier, "driver_opts")
	}
}

// structures are the keys of a service whose own keys are fixed, unlike those of labels.
var structures = strings.Fields("credential_spec deploy healthcheck limits logging placement reservations resources restart_policy rollback_config update_config")

// zeroIsEmpty are the keys for which Docker's stack commands take false, 0 and [] for empty too.
var zeroIsEmpty = strings.Fields("command delay disable entrypoint init interval max_failure_ratio max_replicas_per_node memory monitor oom_score_adj " +
	"pids read_only start_interval start_period stdin_open stop_grace_period test timeout tty window")

// dropEmpty removes the empty values of a later file that would replace those of an earlier one.
func (m *merger) dropEmpty(file string, path tree.Path, earlier, later mapping) {
	for _, key := range sortedKeys(later) {
		switch old := earlier[key]; {
		case slices.Contains(structures, key):
			m.dropEmpty(file, path.Next(key), mappingAt(earlier, key), mappingAt(later, key))
		case old != nil && isEmpty(key, later[key]) && !isEmpty(key, old):
			delete(later, key)
			m.warnKept(file + ": " + path.Next(key).String())
		}
	}
}

func (p *Project) warnKept(what string) {
	p.warn("%s is empty, false or 0, so the value of the earlier file stays, as in Docker's stacks: to replace that value, write %s before the new one", what, tagOverride)
}

func isEmpty(key string, value any) bool {
	if !slices.Contains(zeroIsEmpty, key) {
		return value == ""
	}
	text := fmt.Sprint(value)
	duration, err := time.ParseDuration(text) // also reads "0"
	return text == "" || text == "false" || text == "[]" || err == nil && duration == 0
}

// removeSimilar removes the ports, secrets, configs and aliases of a service that those of a later file replace.
func removeSimilar(earlier, later mapping) {
	long := mapping{"services": mapping{"s": pick(later, "ports", "secrets", "configs", "networks")}}
	long, err := transform.Canonical(long, true)
	if err != nil {
		return // the merge reports it
	}
	later = mappingAt(long, "services", "s")
	for key, identify := range map[string]func(mapping) string{"ports": publishedPort, "secrets": sourceOf, "configs": sourceOf} {
		taken := make(map[string]bool)
		for _, entry := range mappingsOf(later[key]) {
			taken[identify(entry)] = true
		}
		if list, ok := earlier[key].([]any); ok {
			earlier[key] = slices.DeleteFunc(list, func(entry any) bool {
				long, isLong := entry.(mapping)
				return isLong && taken[identify(long)]
			})
		}
	}
	for name, network := range entriesOf(later, "networks") {
		if aliases, _ := network["aliases"].([]any); len(aliases) > 0 {
			delete(mappingAt(earlier, "networks", name), "aliases")
		}
	}
}

// publishedPort identifies a port by its published number and protocol, or by its target if it has no such number.
func publishedPort(port mapping) string {
	protocol, _ := port["protocol"].(string)
	protocol = cmp.Or(strings.ToLower(protocol), "tcp")
	if published := port["published"]; published != nil && published != "" {
		return fmt.Sprintf("%v/%s", published, protocol)
	}
	return fmt.Sprintf(":%v/%s", port["target"], protocol)
}

func sourceOf(reference mapping) string { return fmt.Sprint(reference["source"]) }

// mappingsOf returns the entries of a list that are mappings.
func mappingsOf(value any) (mappings []mapping) {
	list, _ := value.([]any)
	for _, entry := range list {
		if m, ok := entry.(mapping); ok {
			mappings = append(mappings, m)
		}
	}
	return mappings
}

// pick returns a deep copy of some entries of a mapping.
func pick(m mapping, keys ...string) mapping {
	picked := make(mapping)
	for _, key := range keys {
		if value, ok := m[key]; ok {
			picked[key] = clone(value)
		}
	}
	return picked
}

// clone returns a deep copy of a decoded value.
func clone(value any) any {
	switch v := value.(type) {
	case mapping:
		copied := make(mapping, len(v))
		for key, entry := range v {
			copied[key] = clone(entry)
		}
		return copied
	case []any:
		copied := make([]any, len(v))
		for i, entry := range v {
			copied[i] = clone(entry)
		}
		return copied
	}
	return value
}
