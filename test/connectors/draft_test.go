package connectors

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// tryDraft tests the named connector with the given KEY=VALUE settings.
func (s *site) tryDraft(name string, settings ...string) (result adminapi.DraftResult) {
	s.t.Helper()
	draft := adminapi.ConnectorDraft{Set: map[string]string{}}
	for _, setting := range settings {
		key, value, _ := strings.Cut(setting, "=")
		draft.Set["connectors."+name+"."+key] = value
	}
	if err := json.Unmarshal(s.post("connectors/"+name+"/try-draft", draft), &result); err != nil {
		s.t.Fatal(err)
	}
	return result
}

// The test of a draft reaches the endpoint, sends no message, and leaves a running connector with
// the same settings connected.
func TestConformanceDraft(t *testing.T) {
	forEachType(t, func(t *testing.T, e *endpoint) {
		s := startSite(t, append(e.settings, "timeout=2s")...)
		s.publishNumbers(2, 1)
		s.expectDelivery(e, 0)
		settings := append([]string{"out=#", "timeout=2s"}, e.settings...)
		for _, result := range []adminapi.DraftResult{s.tryDraft("far"), s.tryDraft("new", settings...)} {
			if !result.Succeeded {
				t.Errorf("the test failed: %s", result.Text)
			}
		}
		for _, c := range s.state().Connections {
			if !c.Up || c.Retries > 0 {
				t.Errorf("the running connector was disturbed: %+v", c)
			}
		}
		s.expectDelivery(e, 0)
		if status, body := s.callAPI("GET", "/../new"); status != http.StatusNotFound {
			t.Errorf("the draft was applied: %s", body)
		}
		e.link.setDown(true)
		if result := s.tryDraft("new", settings...); result.Succeeded && !strings.Contains(result.Text, "executable") {
			t.Errorf("the test succeeded without the endpoint: %s", result.Text)
		}
	})
}

func TestKafkaDraftCreatesNoTopic(t *testing.T) {
	link := newShapedLink(t, "")
	startKafka(t, link, kfake.AllowAutoTopicCreation())
	s := startSite(t, "url=local://", "out=a -> b")
	for range 2 {
		if result := s.tryDraft("new", "url=kafka://"+link.address(), "out=a -> ok,b -> absent"); !result.Succeeded || !strings.HasSuffix(result.Text, "automatically: absent") {
			t.Errorf("got %+v", result)
		}
	}
}
