"""The connection pools of chaos/apps: each one's directory and command."""

POOLS = {
    # The optimizing compiler and a parallel collector would take CPU time from the servers.
    "HikariCP": ("java", "java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -cp .:lib/* Client"),
    # So would PyMySQL, which parses the system's CA bundle for each connection.
    "SQLAlchemy": ("python", "SSL_CERT_FILE=/dev/null venv/bin/python client.py"),
    "Node.js": ("node", "node client.js"),
    "Go": ("go", "./client"),
}
