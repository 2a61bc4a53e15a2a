//go:build linux

package main

import (
	"strings"
	"testing"
)

// Whatever workers, tasks, guests and images call things, it reaches the terminal as text on one line.
func TestOthersTextIsPrintable(t *testing.T) {
	const text = `"mark\u001b[2J\u009b\u202e\r\nforged"`
	fill := strings.NewReplacer("TEXT", text).Replace
	node := fill(`{"ID":"n","Description":{"Hostname":TEXT,"Engine":{"EngineVersion":TEXT,"Labels":{"ovnd.warnings":"one\ntwo"}}},"Status":{"State":"ready","Message":TEXT}}`)
	n := newFakeNode(t)
	for call, answer := range map[string]string{
		"/containers/c/top":     `{"Titles":["CMD"],"Processes":[[TEXT]]}`,
		"/containers/c/changes": `[{"Kind":1,"Path":TEXT}]`,
		"/containers/json":      `[{"Id":"c","Names":["/c"],"Labels":{TEXT:TEXT}}]`,
		"/events":               `{"Type":"container","Action":TEXT,"Actor":{"Attributes":{TEXT:TEXT}}}`,
		"/info":                 `{}`,
		"/nodes":                "[" + node + "]",
		"/nodes/n":              node,
		"/services":             `[{"ID":"s","Spec":{"Name":"s"}}]`,
		"/services/s":           `{"ID":"s","Spec":{"Name":"s"}}`,
		"/tasks":                `[{"ID":"t","ServiceID":"s","NodeID":"n","Spec":{"ContainerSpec":{}},"Status":{"Err":TEXT}}]`,
		"/ovnd/guests":          `[{"ID":"g","Name":TEXT,"Hostname":TEXT}]`,
		"/ovnd/status":          `{"Hostname":TEXT,"Warnings":[{"Level":"warning","Cause":TEXT}]}`,
	} {
		n.on("GET "+call, 0, fill(answer))
	}
	n.on("GET /containers/refused/top", 500, `{"message":"mark\u001b[2J\r"}`)
	for _, command := range []string{
		"top c", "top refused", "container diff c", "ps --format {{.Labels}}", "events", "node ls", "node inspect --pretty n",
		"service ps --no-trunc s", "guest ls", "status",
	} {
		r := n.run(t, strings.Fields(command)...)
		if all := r.out + r.err; !strings.Contains(all, "mark") || strings.ContainsAny(all, "\x1b\u009b\u202e\r") || strings.Contains(all, "\nforged") {
			t.Errorf("%s prints %q", command, all)
		}
	}
	if r := n.run(t, "node", "ls"); strings.Count(r.err, "WARNING") != 2 {
		t.Errorf("want a line for each of the node's warnings: %q", r.err)
	}
}
