FROM node:26
WORKDIR /app
COPY . .
EXPOSE 3000
CMD ["node", "server.js"]
