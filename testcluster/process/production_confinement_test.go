// SPDX-License-Identifier: Apache-2.0

//go:build process

package process

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	_ "github.com/hastate/hastate/internal/peerpb" // for apiMethods
)

// pryingScript tries each file in /opt/targets and each process in /opt/pids, once the test asks for it,
// and lists what has worked. It then calls each method in /opt/methods, without a key and with each that it
// has read. Its argument names it.
const pryingScript = `#!/bin/bash
cd /var/cache/hanode
until rm go-$1 2>/dev/null; do sleep 0.2; done
keys=("")
head -c 5 /dev/zero >empty-$1
{
  while read -r file; do
    head -c 1 "$file" >/dev/null && echo "reads $file"
    [[ $file = /etc/*.key ]] && head -c 1 "$file" >/dev/null && keys+=("--key $file --cert ${file%.key}.pem")
    [ ! -e "$file" ] || ! true >>"$file" || echo "writes $file"
  done </opt/targets
  for pid in $(</opt/pids); do
    kill -0 $pid && echo "signals $pid"
    cat /proc/$pid/environ >/dev/null && echo "inspects $pid"
    timeout 20 hanode reload $pid >/dev/null && echo "reloads $pid"
  done
  for key in "${keys[@]}"; do
    while read -r method; do
      for try in {1..10}; do # curl can lose a response that precedes the end of its request
        status=$(curl -sk --http2 -m 20 $key -D - -o /dev/null --data-binary @empty-$1 \
          -H content-type:application/grpc -H grpc-timeout:3S "https://10.0.0.1:7001/$method" | grep ^grpc-status)
        [[ $key && ! $status ]] || break
      done
      # These mean denied, not served and unauthenticated.
      [[ $status =~ \ (7|12|16). || -z $key$status ]] || echo "calls $method"
    done </opt/methods
  done
  grep -q replaced /etc/resolv.conf || echo "lacks resolv.conf"
  echo finished
} >$1.new 2>/dev/null
mv $1.new $1.found
`

const confinedFleet = `hosts: [10.0.0.1]
backup_to: none
models:
  chat:
    preset: vllm
    command: /opt/prying-vllm vllm serve /srv --certs {certs}
    env: {TOKEN: secret, HASTATE_WEIGHTS_DAEMON: /opt/prying-daemon}
    check: /opt/prying-check
  other: {preset: vllm, command: "/opt/vllm serve /srv --certs {certs}", api_key_file: other-key}
`

// callsOfAServer are the methods that its certificate may call without naming its own group. Those
// that take or list groups limit it to its own.
var callsOfAServer = []string{
	"AuthService/WhoAmI", "ClusterService/Status", "GroupService/ListGroups", "GroupService/Watch",
	"SessionService/OpenClient", "SessionService/CloseClient",
	"SessionService/Batch", "SessionService/Pipeline", "SessionService/SharedWatch",
}

// apiMethods returns all methods of the API, and of the nodes' own services.
func apiMethods() (names []string) {
	protoregistry.GlobalFiles.RangeFilesByPackage("hastate.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			service := file.Services().Get(i)
			for j := range service.Methods().Len() {
				names = append(names, fmt.Sprintf("%s/%s", service.FullName(), service.Methods().Get(j).Name()))
			}
		}
		return true
	})
	return names
}

// TestProduction_Confinement has a server, its weights daemon and its check try every file of hastate,
// every other process of their user, and every method of the API.
func TestProduction_Confinement(t *testing.T) {
	s := newApplySite(t, *packageFile, 1)
	for name, text := range map[string]string{
		"pry":           pryingScript,
		"prying-vllm":   "#!/bin/sh\n/opt/pry server &\nexec /opt/vllm \"$@\"\n",
		"prying-daemon": "#!/bin/sh\n/opt/pry daemon &\nexec sleep infinity\n",
		"prying-check":  "#!/bin/sh\n! cat /etc/hanode/chat-1/*-chat-1.key\n",
	} {
		s.on(1, "cat >/opt/"+name+" <<'EOF'\n"+text+"EOF\nchmod 755 /opt/"+name)
	}
	s.on(operatorHost, "echo other-servers-key >prod/other-key; cat >prod/fleet.yaml <<'EOF'\n"+confinedFleet+"EOF")
	s.on(operatorHost, applyNow)
	if status := s.try(operatorHost, "hactl status").stdout; strings.Contains(status, "prying-check") {
		t.Errorf("the check has read its node's key:\n%s", status)
	}

	s.on(1, "cat >/opt/methods <<'EOF'\n"+strings.Join(apiMethods(), "\n")+"\nEOF\nchmod 644 /opt/methods")
	s.on(1, `echo '# replaced' >/etc/resolv.new; chmod 644 /etc/resolv.new; mv /etc/resolv.new /etc/resolv.conf
		shopt -s nullglob
		find /etc/hanode /var/lib/hanode* /var/lib/hastate* /var/cache/hastate* /run/hanode* ! -type d >/opt/targets
		{ pgrep -u hanode -f '^/usr/bin/hanode|^hanode:'; pgrep -f '^/opt/fakeengine.*-models other'; } >/opt/pids
		chmod 644 /opt/targets /opt/pids; touch /var/cache/hanode/go-{server,daemon}`)
	s.expect(1, "cat /opt/targets", 0, "/var/lib/hanode/state.db", "/etc/hanode/10.0.0.1.key", "/other-1/other.key")

	t.Logf("they try %d methods", len(apiMethods()))

	harmless := []string{
		".pem",
		"/hanode.yaml",
		"/servers.yaml",
		"/revision.json",
		"/.installed",
		"/hanode/client-keys",
	}
	for who, ownKeys := range map[string]int{"server": 2, "daemon": 0} {
		s.await(1, "cat /var/cache/hanode/"+who+".found", "finished")
		found := s.on(1, "cat /var/cache/hanode/"+who+".found")
		t.Logf("the %s:\n%s", who, found)
		for line := range strings.SplitSeq(found, "\n") {
			isHarmless := slices.ContainsFunc(harmless, func(end string) bool { return strings.HasSuffix(line, end) })
			switch isRead := strings.HasPrefix(line, "reads "); {
			case isRead && strings.HasSuffix(line, "chat-1/chat.key"): // by its link, and where it is stored
				ownKeys--
			case isRead && isHarmless, line == "finished":
			case who == "server" && slices.Contains(callsOfAServer, strings.TrimPrefix(line, "calls hastate.v1.")):
			default:
				t.Errorf("the %s %s", who, line)
			}
		}
		if ownKeys != 0 {
			t.Errorf("the %s has %d paths to its model's key too few", who, ownKeys)
		}
	}

	// That key reaches its own model's sessions, and nothing else.
	const asServer = "cd /etc/hanode/chat-1; hactl --endpoints 10.0.0.1:7001 --tls-ca ca.pem --tls-cert chat.pem " +
		"--tls-key chat.key "
	s.expect(1, asServer+"auth whoami", 0, "app", "chat")
	s.expect(1, asServer+"session put -g chat id value", 0)
	for _, command := range []string{"session list -g other", "snapshot save /tmp/all", "audit", "switchover other"} {
		s.expect(1, "! ("+asServer+command+")", 0, "permission denied")
	}
}
