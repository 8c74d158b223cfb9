package configuration

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
)

func TestErrorSaysThatASettingIsFromTheAPI(t *testing.T) {
	own, err := ReadOwn(config.Default(), false)
	if err != nil {
		t.Fatal(err)
	}
	stored := config.Document{"access.jwt.secret": `"${env:VARIABLE_THAT_IS_NOT_SET}"`}
	state := &State{Content: Content{Settings: stored}.Clone(), Version: &catalog.ConfigVersion{Number: 1, IsStandalone: true}}
	_, err = (&VersionStore{IsStandalone: true}).ProposeFile(state, own, "start")
	if err == nil || !strings.Contains(err.Error(), "VARIABLE_THAT_IS_NOT_SET") || !strings.Contains(err.Error(), "access.jwt.secret was set through the admin API") {
		t.Errorf("the error is %v", err)
	}
}
