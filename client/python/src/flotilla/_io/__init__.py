"""Everything that touches sockets and files."""
