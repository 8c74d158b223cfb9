package admin

import (
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/membership"
)

// Answers are what a node says when the admin API of another one asks: it does so whether it has an
// admin listener or not. The port for other nodes is open before there are parts to ask.
type Answers struct {
	server *Server               // nil: there is no admin listener
	parts  atomic.Pointer[Parts] // nil while the node starts
}

// answerTime is how long a node is waited for, before the answer is given without it.
const answerTime = 3 * time.Second

// NewAnswers makes those of a node with an admin listener, or with nil for none.
func NewAnswers(s *Server) *Answers { return &Answers{server: s} }

// Serve has the parts answer from now on. They must not be changed any more.
func (a *Answers) Serve(p *Parts) { a.parts.Store(p) }

// Methods gives the questions with what answers them.
func (a *Answers) Methods() []cluster.Method {
	return []cluster.Method{
		cluster.AnswerBy(&a.parts, membership.ErrStarting, "Clients", (*Parts).answerClients),
		cluster.AnswerBy(&a.parts, membership.ErrStarting, "Retained", (*Parts).answerRetained),
		cluster.Answer("Login", a.answerLogin),
		cluster.Answer("Connectors", a.answerConnectors),
	}
}
