"""The help that the command and the service share. It imports nothing, so ``--help`` is fast."""

AGENT_HELP = (
    "Connect to the first of these agents that answers: HOST:PORT, "
    "serf://HOST:PORT?AuthKey=KEY or tls:HOST:PORT:trustRoots=FOLDER (an absolute path), "
    "separated by commas. The default is $SERF_RPC_ADDR or 127.0.0.1:7373."
)

AUTH_KEY_FILE_HELP = "Read the RPC key from this file instead of $SERF_RPC_AUTH."
