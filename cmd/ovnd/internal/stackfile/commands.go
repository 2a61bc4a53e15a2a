package stackfile

import (
	"fmt"

	"github.com/google/shlex"
	"github.com/mattn/go-shellwords"
)

// splitCommands splits the commands that are strings into words.
func (p *Project) splitCommands(model mapping) error {
	services, _ := model["services"].(mapping)
	for _, name := range sortedKeys(services) {
		service, _ := services[name].(mapping)
		for _, key := range []string{"entrypoint", "command"} {
			text, isText := service[key].(string)
			if !isText {
				continue
			}
			path := "services." + name + "." + key
			words, err := p.split(path, text)
			if err != nil {
				return fmt.Errorf("%s: %w: check its quotes, or write it as a list", path, err)
			}
			if len(words) > maxListEntries {
				return fmt.Errorf("%s has more than %d words: put them into a script", path, maxListEntries)
			}
			list := make([]any, len(words))
			for i, word := range words {
				list[i] = word
			}
			service[key] = list
		}
	}
	return nil
}

func (p *Project) split(path, text string) ([]string, error) {
	if p.options.Dialect == Swarm {
		return shlex.Split(text)
	}
	parser := shellwords.NewParser()
	words, err := parser.Parse(text)
	if err == nil && parser.Position >= 0 {
		p.warn(`%s ends at its first ";", "&", "|", "<" or ">", as in Compose: for a shell write sh -c '…'`, path)
	}
	return words, err
}
