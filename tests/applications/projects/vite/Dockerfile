FROM vite:8 AS build
WORKDIR /app
COPY . .
RUN node /node_modules/vite/bin/vite.js build --base /site/ --outDir site

FROM node:26
WORKDIR /app
COPY --from=build /app .
EXPOSE 3000
CMD ["node", "server.js"]
