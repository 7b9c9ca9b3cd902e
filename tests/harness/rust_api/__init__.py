"""Describes the API of the workspace from rustdoc's JSON: `workspace` finds items, `scope` writes types, `facts` describes items."""
