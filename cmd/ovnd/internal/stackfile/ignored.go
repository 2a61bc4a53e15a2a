package stackfile

import (
	"cmp"
	"slices"
	"strings"
)

// reasons says why some keys have no effect, by their last name.
var reasons = map[string]string{
	"build":          `a stack runs the image that the key image names: build it with "ovnd build"`,
	"container_name": "tasks are named after their service; a network's aliases give it more names",
	"devices":        "tasks get no devices of the machine, but /dev/net/tun comes with cap_add NET_ADMIN",
	"enable_ipv6":    "overlay networks have IPv4 only",
	"expose":         "all ports of a service are open on its networks",
	"ipv6_address":   "overlay networks have IPv4 only",
	"links":          "services on one network find each other by name",
	"network_mode":   "the service joins the networks under its key networks, or else the stack's default network",
	"platform":       "each node runs the image for its own CPU",
	"privileged":     "cap_add gives single capabilities",
	"pull_policy":    "an image is pulled if no manager has it",
	"restart":        "a service is updated only if its own part of the file changes",
	"selinux":        "tasks have no SELinux label of their own",
	"shm_size":       "mount a tmpfs of that size at /dev/shm",
}

// An ignoredKey is a key that has no effect, such as "networks.ipv6_address" of some "services".
type ignoredKey struct{ section, key, reason string }

// ignore records that a key of a service has no effect. An empty reason stands for the usual one.
func (c *converter) ignore(service, key, reason string) {
	c.ignoreIn(ignoredKey{"services", key, reason}, service)
}

func (c *converter) ignoreIn(k ignoredKey, owner string) {
	k.reason = cmp.Or(k.reason, reasons[k.key[strings.LastIndex(k.key, ".")+1:]], "a swarm has no such setting")
	if !slices.Contains(c.ignored[k], owner) {
		c.ignored[k] = append(c.ignored[k], owner)
	}
}

// findIgnored records the keys below a node of the model that are not applied. owner is the service or network.
func (c *converter) findIgnored(path, owner string, node any) {
	if list, isList := node.([]any); isList {
		for _, entry := range list {
			c.findIgnored(path+".*", owner, entry)
		}
	}
	keys, _ := node.(mapping)
	_, hasNamesAsKeys := keyVerdicts[path+".*"]
	known, isChecked := keyVerdicts[path]
	for _, key := range sortedKeys(keys) {
		_, isInactive := c.typed.DisabledServices[key]
		keyPath := strings.TrimPrefix(path+"."+key, ".")
		switch {
		case path == "services" && isInactive:
		case hasNamesAsKeys:
			c.findIgnored(path+".*", cmp.Or(owner, key), keys[key])
		case isExtension(key), hasWord(known.unused, key):
		case !isChecked, hasWord(known.applied, key):
			c.findIgnored(keyPath, owner, keys[key])
		case path == "":
			c.warn("%s has no effect: a swarm has only services, networks, volumes, secrets and configs", key)
		default:
			section, inner, _ := strings.Cut(strings.ReplaceAll(keyPath, ".*", ""), ".")
			c.ignoreIn(ignoredKey{section: section, key: inner}, owner)
		}
	}
}

// warnIgnored prints a warning for each key that has no effect.
func (c *converter) warnIgnored() {
	c.findIgnored("", "", c.model)
	warnings := make([]string, 0, len(c.ignored))
	for k, owners := range c.ignored {
		section := k.section
		if len(owners) == 1 {
			section = strings.TrimSuffix(section, "s")
		}
		warnings = append(warnings, section+" "+strings.Join(owners, ", ")+": "+k.key+" has no effect: "+k.reason)
	}
	slices.Sort(warnings)
	c.options.Warn(warnings)
}
