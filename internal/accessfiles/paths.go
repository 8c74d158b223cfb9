package accessfiles

import (
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/datadir"
)

// Users is where the users of a node with these settings are. keeps says that it has a data folder:
// without one there may be no file, and then it is "".
func Users(cfg *config.Config, keeps bool) string {
	if cfg.Access.Users != "" || !keeps {
		return cfg.Access.Users
	}
	if path := inDataDir(cfg, datadir.Users); path != "" {
		return path
	}
	return filepath.Join(cfg.Node.DataDir, datadir.Users)
}

// Rules is where its rules are; "" if there are none.
func Rules(cfg *config.Config, keeps bool) string {
	if cfg.Access.Rules != "" || !keeps {
		return cfg.Access.Rules
	}
	return inDataDir(cfg, datadir.Rules)
}

// inDataDir finds users or rules in the folder of a node whose settings name no file for them: a
// backup that was restored has them there, and so has a node that was in a cluster.
func inDataDir(cfg *config.Config, name string) string {
	for _, file := range datadir.FormsOf(name) {
		path := filepath.Join(cfg.Node.DataDir, file)
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
			return path
		}
	}
	return ""
}
