# SPDX-License-Identifier: Apache-2.0
"""mcp_server.py PORT: an MCP server that keeps a count for each session in its memory."""

import collections
import sys

import anyio
from mcp.server.mcpserver import Context, MCPServer

server = MCPServer("counter", log_level="WARNING")
counts: collections.Counter[str] = collections.Counter()


def add(ctx: Context) -> int:
    session = ctx.headers["mcp-session-id"]
    counts[session] += 1
    return counts[session]


async def tick(ctx: Context) -> None:
    """Reports progress until the client leaves."""
    for number in range(1_000_000):
        await ctx.report_progress(number)
        await anyio.sleep(0.5)


server.add_tool(add)
server.add_tool(tick)
server.run("streamable-http", port=int(sys.argv[1]))
