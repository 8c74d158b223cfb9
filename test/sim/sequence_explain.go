package sim

import (
	"encoding/json"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// maxQuestions limits the explanations that one sequence checks, because each takes ten requests.
const maxQuestions = 24

// checkExplanations asks a node what has happened to some messages, and has the model check the
// answers. It skips a message that is not in the history.
func (r *sequenceRun) checkExplanations() {
	r.mu.Lock()
	all := r.model.ListQuestions()
	r.mu.Unlock()
	times := map[*model.Message]string{}
	for i := 0; i < len(all); i += 1 + len(all)/maxQuestions {
		q := all[i]
		t := tenant.ID(q.Tenant)
		if _, isKnown := times[q.Message]; !isKnown {
			times[q.Message] = r.findInHistory(t.Filter(q.Topic), q.Payload)
		}
		if times[q.Message] == "" {
			continue
		}
		var answer adminapi.Findings
		query := url.Values{"client": {t.Qualify(q.Client)}, "filter": {q.Topic}, "payload": {q.Payload}, "at": {times[q.Message]}}
		_, body := r.request(i, http.MethodGet, "explain?"+query.Encode(), nil)
		// The search also finds m10 for m1.
		if json.Unmarshal(body, &answer) != nil || len(answer.Findings) == 0 || !strings.HasSuffix(strings.TrimSpace(answer.Findings[0]), " "+q.Payload) {
			continue
		}
		var outcomes []string
		for _, receiver := range answer.Receivers {
			outcomes = append(outcomes, receiver.Outcome)
		}
		r.logEvent("", "explained %s for %s as %v: %s", q.Payload, q.Client, outcomes, strings.Join(answer.Findings, " "))
		r.mu.Lock()
		r.model.CheckExplanation(q, outcomes)
		r.mu.Unlock()
	}
}

// findInHistory returns the time of a message, or "" unless the history has it exactly once.
func (r *sequenceRun) findInHistory(topic, payload string) string {
	var page adminapi.Page[adminapi.PastMessage]
	_, body := r.request(0, http.MethodGet, "history/messages?"+url.Values{"filter": {topic}, "contains": {payload}}.Encode(), nil)
	_ = json.Unmarshal(body, &page) // an error response has no items
	found := slices.DeleteFunc(page.Items, func(m adminapi.PastMessage) bool { return m.Payload == nil || strings.TrimSpace(*m.Payload) != payload })
	if len(found) != 1 {
		return ""
	}
	return found[0].Time
}
