package model

import "strings"

// SplitLink returns the container and the alias in a link of Docker's API: NAME,
// NAME:ALIAS or /NAME:/PARENT/ALIAS.
func SplitLink(link string) (name, alias string) {
	name, alias, ok := strings.Cut(link, ":")
	name = strings.TrimPrefix(name, "/")
	if !ok {
		return name, name
	}
	return name, alias[strings.LastIndexByte(alias, '/')+1:]
}
