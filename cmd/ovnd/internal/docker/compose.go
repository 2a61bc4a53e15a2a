package docker

import (
	_ "github.com/docker/compose/v5/cmd/compatibility"
	_ "github.com/docker/compose/v5/cmd/compose"
	_ "github.com/docker/compose/v5/cmd/prompt"
)
