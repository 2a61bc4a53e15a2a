package e2e

import (
	"maps"
	"math/rand/v2"
	"path"
	"slices"
	"strconv"
	"strings"
)

// A ruleModel says who may reach whom, as the manual does. It has the rules of each service by its name, and
// shares no code with the product.
type ruleModel map[string]modelRules

// modelRules are the sources of each label, by the end of its key.
type modelRules map[string][]string

const (
	// modelStack is the stack of the services whose names begin with it.
	modelStack = "shop_"
	// modelCIDR has the addresses that the test gives to commands, and no others.
	modelCIDR = "10.10.0.192/28"
)

// An identity is what rules can say about a client.
type identity struct {
	service string // whose task or sidecar it is
	nodes   bool   // a command, a proxy or a container
	inCIDR  bool
}

func (m ruleModel) allows(from identity, service string, to target) bool {
	if len(m[service]) == 0 || from.service == service {
		return true
	}
	for ports, sources := range m[service] {
		if covers(ports, to) && slices.ContainsFunc(sources, func(source string) bool { return m.lists(service, source, from) }) {
			return true
		}
	}
	return false
}

func covers(ports string, to target) bool {
	numbers, udp := strings.CutSuffix(ports, "/udp")
	first, last, isRange := strings.Cut(numbers, "-")
	if !isRange {
		last = first
	}
	low, _ := strconv.Atoi(first)
	high, _ := strconv.Atoi(last)
	return ports == "all" || udp == (to.Proto == "udp") && low <= to.Port && to.Port <= high
}

// lists reports whether a source in a rule of a service means a client.
func (m ruleModel) lists(service, source string, from identity) bool {
	switch source {
	case "any":
		return true
	case "nodes":
		return from.nodes
	case modelCIDR:
		return from.inCIDR
	}
	if own := m.named(modelStack + source); strings.HasPrefix(service, modelStack) && len(own) > 0 {
		return slices.Contains(own, from.service)
	}
	return slices.Contains(m.named(source), from.service)
}

func (m ruleModel) named(pattern string) []string {
	return slices.DeleteFunc(slices.Collect(maps.Keys(m)), func(name string) bool {
		ok, _ := path.Match(pattern, name)
		return !ok
	})
}

// with returns a copy in which a service has other rules.
func (m ruleModel) with(service string, rules modelRules) ruleModel {
	m = maps.Clone(m)
	m[service] = rules
	return m
}

// randomRules returns up to four rules with up to three sources each.
func randomRules(r *rand.Rand) modelRules {
	ports := []string{"7000", "7000", "7001", "7000/udp", "7001/udp", "7000-7001", "7001-7999/udp", "1-7000/udp", "all"}
	sources := []string{"api", "api", "db", "web", "bare", "side", "shop_api", "shop_*", "*", "*i", "nodes", "nodes", modelCIDR, "any", "nobody", "invite:dba"}
	rules := modelRules{}
	for range 2 + r.IntN(3) {
		var list []string
		for range r.IntN(4) {
			list = append(list, sources[r.IntN(len(sources))])
		}
		rules[ports[r.IntN(len(ports))]] = list
	}
	// Some services publish TCP port 7000. A rule for that number with UDP alone would be refused as a slip.
	names := func(protocol string) bool {
		return slices.ContainsFunc(slices.Collect(maps.Keys(rules)), func(ports string) bool { return covers(ports, target{Proto: protocol, Port: 7000}) })
	}
	if names("udp") && !names("tcp") {
		rules["7000"] = []string{"any"}
	}
	return rules
}

// labels returns the rules as KEY=VALUE.
func (rules modelRules) labels() (list []string) {
	for _, ports := range slices.Sorted(maps.Keys(rules)) {
		sources := rules[ports]
		if covers(ports, target{Proto: "tcp", Port: 7000}) { // some services publish that port
			sources = append(slices.Clip(sources), "outside")
		}
		list = append(list, "ovnd.allow."+ports+"="+strings.Join(sources, ","))
	}
	return list
}
