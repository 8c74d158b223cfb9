package configuration

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
)

func TestErrorSaysThatASettingIsFromTheAPI(t *testing.T) {
	own, err := ReadOwn(config.Default(), false, nil)
	if err != nil {
		t.Fatal(err)
	}
	stored := config.Document{"quotas.a": "{}", "quotas.a.listeners": `["removed"]`}
	state := &State{Content: Content{Settings: stored}.Clone(), Version: &catalog.ConfigVersion{Number: 1, IsStandalone: true}}
	_, err = (&VersionStore{IsStandalone: true}).ProposeFile(state, own, "start")
	if err == nil || !strings.Contains(err.Error(), "listener removed") || !strings.Contains(err.Error(), "quotas.a.listeners was set through the admin API") {
		t.Errorf("the error is %v", err)
	}
}
